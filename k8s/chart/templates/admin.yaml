{{- include "scatter.objects" (list . "admin" "Deployment" "Service" "NetworkPolicy" "ServiceMonitor") }}

{{- define "scatter.admin.Deployment" -}}
{{- if .Values.admin.enabled }}
{{- $settings := fromYaml (include "scatter.admin.settings" .) }}
apiVersion: apps/v1
kind: Deployment
metadata: {{ include "scatter.metadata" (list . "admin" (printf "%s-admin" (include "scatter.name" .)) dict) | nindent 2 }}
spec:
  # Recent events and admin operations are kept in memory, so two replicas would show different histories.
  replicas: 1
  selector:
    matchLabels: {{ include "scatter.selector" (list . "admin") | nindent 6 }}
  template:
    metadata: {{ include "scatter.podMetadata" (list . "admin") | nindent 6 }}
    spec:
      {{- include "scatter.podSpec" (list . "admin") | nindent 6 }}
      terminationGracePeriodSeconds: {{ include "scatter.grace" $settings }}
      volumes:
        {{- include "scatter.security.volumes" (list . "admin") | nindent 8 }}
        - {name: audit-copy, emptyDir: {}}
      containers:
        - name: admin
          {{- include "scatter.container" (list . "admin") | nindent 10 }}
          env:
            {{- include "scatter.environment" $settings | nindent 12 }}
            - {name: SCATTER_AUDIT_COPY, value: /var/log/scatter-audit/audit.log}
          ports:
            - {name: http, containerPort: {{ include "scatter.port" $settings.http.listen }}}
          {{- include "scatter.probes" . | nindent 10 }}
          volumeMounts:
            {{- include "scatter.security.mounts" . | nindent 12 }}
            - {name: audit-copy, mountPath: /var/log/scatter-audit}
{{- end }}
{{- end }}

{{- define "scatter.admin.Service" -}}
{{- if .Values.admin.enabled }}
apiVersion: v1
kind: Service
metadata: {{ include "scatter.metadata" (list . "admin" (printf "%s-admin" (include "scatter.name" .)) dict) | nindent 2 }}
spec:
  selector: {{ include "scatter.selector" (list . "admin") | nindent 4 }}
  ports:
    - {name: http, port: 8081, targetPort: http, appProtocol: {{ include "scatter.security.scheme" . }}}
{{- end }}
{{- end }}

{{- define "scatter.admin.NetworkPolicy" -}}
{{- if and .Values.admin.enabled .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{ include "scatter.metadata" (list . "admin" (printf "%s-admin" (include "scatter.name" .)) dict) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{ include "scatter.selector" (list . "admin") | nindent 6 }}
  {{- include "scatter.security.egress" . | nindent 2 }}
  # Without authentication, anyone who can reach the admin server can run admin operations.
  ingress:
    - from:
        - podSelector:
            matchLabels: {{ include "scatter.selector" (list . "ctl") | nindent 14 }}
      ports: [{port: http}]
    {{- include "scatter.monitoringIngress" . | nindent 4 }}
{{- end }}
{{- end }}

{{- define "scatter.admin.ServiceMonitor" -}}
{{- if .Values.admin.enabled }}
{{- include "scatter.serviceMonitor" (list . "admin") }}
{{- end }}
{{- end }}
