{{- include "scatter.objects" (list . "node" "StatefulSet" "Service" "PodDisruptionBudget" "NetworkPolicy" "ServiceMonitor") }}

{{- define "scatter.node.StatefulSet" -}}
{{- $nodes := fromYaml (include "scatter.node.workload" .) }}
{{- if .Values.node.okToStop.enabled }}
{{- $annotations := dict "scatter.internal/pods" (include "scatter.node.podsHash" .) }}
{{- $_ := merge $nodes (dict "metadata" (dict "annotations" $annotations)) }}
{{- end }}
{{- toYaml $nodes }}
{{- end }}

{{/* The StatefulSet with `node.merge` applied, as JSON. */}}
{{- define "scatter.node.merged" -}}
{{- $nodes := fromYaml (include "scatter.node.workload" .) }}
{{- include "scatter.overlay" (list $nodes (.Values.node.merge.StatefulSet | default dict)) }}
{{- toJson $nodes }}
{{- end }}

{{/* A hash of the fields whose change restarts nodes. The API server adds defaults, so they cannot be compared. */}}
{{- define "scatter.node.podsHash" -}}
{{- pick (fromJson (include "scatter.node.merged" .)).spec "template" "updateStrategy" | toJson | sha256sum }}
{{- end }}

{{- define "scatter.node.workload" -}}
{{- if gt (int .Values.node.founders) (int .Values.node.replicas) }}
{{- fail (printf "node.founders (%d) is above node.replicas (%d): bootstrap would wait for nodes that do not exist" (int .Values.node.founders) (int .Values.node.replicas)) }}
{{- end }}
{{- if and (gt (int .Values.node.minHosts) 1) (not .Values.node.spreadHosts) }}
{{- fail "node.minHosts needs node.spreadHosts, because the scheduler enforces a minimum only for a required spread" }}
{{- end }}
{{- $name := include "scatter.name" . }}
{{- $settings := fromYaml (include "scatter.node.settings" .) }}
apiVersion: apps/v1
kind: StatefulSet
metadata: {{ include "scatter.metadata" (list . "node" (printf "%s-node" $name) dict) | nindent 2 }}
spec:
  # `selector`, `serviceName`, `podManagementPolicy` and `volumeClaimTemplates` are immutable. They must depend only on
  # the release name and the storage values.
  selector:
    matchLabels: {{ include "scatter.selector" (list . "node") | nindent 6 }}
  serviceName: {{ $name }}-peers
  podManagementPolicy: Parallel
  replicas: {{ int .Values.node.replicas }}
  updateStrategy: {type: RollingUpdate}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  template:
    metadata: {{ include "scatter.podMetadata" (list . "node") | nindent 6 }}
    spec:
      {{- include "scatter.podSpec" (list . "node") | nindent 6 }}
      {{- include "scatter.spread" (list . "node" (ternary "DoNotSchedule" "ScheduleAnyway" .Values.node.spreadHosts) .Values.node.minHosts) | nindent 6 }}
      terminationGracePeriodSeconds: {{ include "scatter.grace" $settings }}
      {{- with include "scatter.security.volumes" (list . "node") }}
      volumes: {{ nindent 8 . }}
      {{- end }}
      containers:
        - name: node
          {{- include "scatter.container" (list . "node") | nindent 10 }}
          env:
            {{- include "scatter.environment" $settings | nindent 12 }}
            - {name: SCATTER_AUDIT_COPY, value: {{ dir $settings.node.data_dir }}/audit.log}
            # The default of `node.host`. Release 0.2.0 ignores this variable, but would reject SCATTER_NODE__HOST.
            - name: SCATTER_HOST_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            {{- if not (hasKey ($settings.node) "zone") }}
            # Kubernetes 1.35 and later copy this label from the host. Without the label, the node has no zone.
            - name: SCATTER_NODE__ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            {{- end }}
          ports:
            - {name: peer, containerPort: {{ include "scatter.port" $settings.peer.listen }}}
            - {name: http, containerPort: {{ include "scatter.port" $settings.http.listen }}}
            {{- with include "scatter.consul.port" (list . "node") }}
            - {name: consul, containerPort: {{ . }}}
            {{- end }}
          {{- include "scatter.probes" . | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: {{ dir $settings.node.data_dir }}}
            {{- include "scatter.security.mounts" . | nindent 12 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.node.storage.class }}
        storageClassName: {{ . }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.node.storage.size }}}}
{{- end }}

{{- define "scatter.node.Service" -}}
apiVersion: v1
kind: Service
metadata: {{ include "scatter.metadata" (list . "node" (printf "%s-peers" (include "scatter.name" .)) (dict "scatter.internal/security" (toJson .Values.security.wanted))) | nindent 2 }}
spec:
  clusterIP: None
  # Nodes need these DNS records to find each other before they can become ready.
  publishNotReadyAddresses: true
  selector: {{ include "scatter.selector" (list . "node") | nindent 4 }}
  {{- $settings := fromYaml (include "scatter.node.settings" .) }}
  ports:
    - {name: peer, port: {{ include "scatter.port" $settings.peer.listen }}, targetPort: peer, appProtocol: tcp}
    - {name: http, port: {{ include "scatter.port" $settings.http.listen }}, targetPort: http, appProtocol: {{ include "scatter.security.scheme" . }}}
    {{- with include "scatter.consul.port" (list . "node") }}
    - {name: consul, port: {{ . }}, targetPort: consul, appProtocol: {{ include "scatter.security.scheme" $ }}}
    {{- end }}
{{- end }}

{{- define "scatter.node.PodDisruptionBudget" -}}
{{- include "scatter.budget" (list . "node") }}
{{- end }}

{{- define "scatter.node.NetworkPolicy" -}}
{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{ include "scatter.metadata" (list . "node" (printf "%s-node" (include "scatter.name" .)) dict) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{ include "scatter.selector" (list . "node") | nindent 6 }}
  {{- include "scatter.security.egress" . | nindent 2 }}
  ingress:
    - from:
        - podSelector:
            matchLabels: {{ omit (fromYaml (include "scatter.selector" (list . "node"))) "app.kubernetes.io/component" | toYaml | nindent 14 }}
      ports: [{port: peer}, {port: http}{{ if include "scatter.consul.port" (list . "node") }}, {port: consul}{{ end }}]
    {{- include "scatter.monitoringIngress" . | nindent 4 }}
{{- end }}
{{- end }}

{{- define "scatter.node.ServiceMonitor" -}}
{{- include "scatter.serviceMonitor" (list . "node") }}
{{- end }}
