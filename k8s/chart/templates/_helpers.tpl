{{/*
The prefix of all object names. A Service name must start with a letter and contain no dots. A StatefulSet name is
limited to 52 characters, because the pod label `controller-revision-hash` appends a hash to it. The prefix gets 45 of
them. A longer prefix is truncated, and a hash keeps it unique.
*/}}
{{- define "scatter.name" -}}
{{- $name := .Values.fullnameOverride -}}
{{- if not $name -}}
{{- $name = .Release.Name | replace "." "-" -}}
{{- if regexMatch "^[0-9]" $name -}}
{{- $name = printf "scatter-%s" $name -}}
{{- else if not (contains "scatter" $name) -}}
{{- $name = printf "%s-scatter" $name -}}
{{- end -}}
{{- end -}}
{{- if gt (len $name) 45 -}}
{{- $name = printf "%s-%s" ($name | trunc 36 | trimSuffix "-") (sha256sum $name | trunc 8) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/*
The selector labels. No value affects them, because the selectors of StatefulSets and Deployments are immutable. Takes
(list $ component).
*/}}
{{- define "scatter.selector" -}}
app.kubernetes.io/name: scatter
app.kubernetes.io/instance: {{ (index . 0).Release.Name | trunc 63 | quote }}
app.kubernetes.io/component: {{ index . 1 }}
{{- end -}}

{{/* The metadata of an object. Takes (list $ component name annotations), optionally followed by extra labels. */}}
{{- define "scatter.metadata" -}}
{{- $ := index . 0 -}}
name: {{ index . 2 }}
namespace: {{ $.Release.Namespace }}
labels:
  {{- $labels := dict "app.kubernetes.io/version" $.Chart.AppVersion "app.kubernetes.io/managed-by" $.Release.Service }}
  {{- $_ := set $labels "helm.sh/chart" (printf "%s-%s" $.Chart.Name $.Chart.Version | replace "+" "_" | trunc 63) }}
  {{- $more := first (append (slice . 4) dict) }}
  {{- merge (fromYaml (include "scatter.selector" .)) $more $.Values.labels $labels | toYaml | nindent 2 }}
{{- with merge (dict) (index . 3) $.Values.annotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* The metadata of a component's pods. It omits the chart version, or every upgrade would restart the pods. */}}
{{- define "scatter.podMetadata" -}}
{{- $values := index (index . 0).Values (index . 1) -}}
{{- /* The network policies would block the tunnels and probes of Istio's ambient mode. */ -}}
{{- $mesh := ternary (dict "istio.io/dataplane-mode" "none") (dict) (index . 0).Values.networkPolicy.enabled -}}
labels: {{ merge (fromYaml (include "scatter.selector" .)) $values.podLabels $mesh | toYaml | nindent 2 }}
{{- /* The cluster autoscaler would otherwise keep the host of a pod with an `emptyDir`. */}}
{{- $evictable := dict "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes" "audit-copy" }}
{{- if not (has (index . 1) (list "gateway" "admin")) }}{{ $evictable = dict }}{{ end }}
{{- with merge (dict) ($values.podAnnotations | default dict) $evictable }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* The fields common to all pod specs. OpenShift assigns user IDs per namespace and rejects any other ID. */}}
{{- define "scatter.podSpec" -}}
{{- $ := index . 0 -}}
{{- $values := index $.Values (index . 1) -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- if not ($.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with $.Values.image.pullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ . }}
  {{- end }}
{{- end }}
{{- with $values.priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- with $values.nodeSelector }}
nodeSelector: {{ toYaml . | nindent 2 }}
{{- end }}
{{- with $values.tolerations }}
tolerations: {{ toYaml . | nindent 2 }}
{{- end }}
{{- with $values.affinity }}
affinity: {{ toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* The fields common to all containers. A component without its own image runs scatterctl. */}}
{{- define "scatter.container" -}}
{{- $ := index . 0 -}}
{{- $values := index $.Values (index . 1) -}}
{{- $source := $values.image | default $.Values.ctl.image -}}
{{- $image := printf "%s:%s" $source.name ($.Values.image.tag | default $.Chart.AppVersion) -}}
{{- with $.Values.image.registry }}{{ $image = printf "%s/%s" (trimSuffix "/" .) $image }}{{ end -}}
{{- with $source.digest }}{{ $image = printf "%s@%s" $image . }}{{ end -}}
image: {{ $image }}
imagePullPolicy: {{ $.Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- with $values.resources }}
resources: {{ toYaml . | nindent 2 }}
{{- end }}
# Makes `kubectl describe pod` show the last log lines of a failed program.
terminationMessagePolicy: FallbackToLogsOnError
{{- end -}}

{{/*
Spreads a component's pods over hosts and zones. Hosts with untolerated taints are ignored, or an empty control plane
host would block scheduling. Takes (list $ component whenUnsatisfiable), optionally followed by the minimum number of
hosts.
*/}}
{{- define "scatter.spread" -}}
topologySpreadConstraints:
  - topologyKey: kubernetes.io/hostname
    maxSkew: 1
    whenUnsatisfiable: {{ index . 2 }}
    {{- $hosts := int (first (append (slice . 3) 1)) }}
    {{- if gt $hosts 1 }}
    minDomains: {{ $hosts }}
    {{- end }}
    nodeTaintsPolicy: Honor
    labelSelector:
      matchLabels: {{ include "scatter.selector" . | nindent 8 }}
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    nodeTaintsPolicy: Honor
    labelSelector:
      matchLabels: {{ include "scatter.selector" . | nindent 8 }}
{{- end -}}

{{/*
Renders a component's objects. Each kind comes from the template `scatter.COMPONENT.KIND`, which is empty if the kind is
disabled. Takes (list $ component kind...).
*/}}
{{- define "scatter.objects" -}}
{{- $ := index . 0 -}}
{{- $component := index . 1 -}}
{{- include "scatter.secure" $ -}}
{{- range $kind := slice . 2 -}}
{{- range $text := splitList "\n---\n" (include (printf "scatter.%s.%s" $component $kind) $) -}}
{{- if trim $text -}}
{{- $object := fromYaml $text -}}
{{- with $object.Error }}{{ fail (printf "%s of %s: %s" $kind $component .) }}{{ end -}}
{{- with get (index $.Values $component).merge $kind }}{{ include "scatter.overlay" (list $object .) }}{{ end }}
---
{{ toYaml $object }}
{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Fills in defaults for missing values, because `--reuse-values` supplies the values of an older chart. Takes (list values
defaults).
*/}}
{{- define "scatter.complete" -}}
{{- $values := index . 0 -}}
{{- range $key, $default := index . 1 -}}
{{- $value := get $values $key -}}
{{- if kindIs "invalid" $value | or (not (hasKey $values $key)) -}}
{{- $_ := set $values $key $default -}}
{{- else if and (kindIs "map" $default) (kindIs "map" $value) -}}
{{- include "scatter.complete" (list $value $default) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Merges one map into another, to implement the `merge` values. Maps merge by key, and lists of named items by name. Any
other list or value is replaced, and null deletes a key. Takes (list base overrides).
*/}}
{{- define "scatter.overlay" -}}
{{- $under := index . 0 -}}
{{- range $key, $over := index . 1 -}}
{{- $old := get $under $key -}}
{{- if kindIs "invalid" $over -}}
{{- $_ := unset $under $key -}}
{{- else if and (kindIs "map" $over) (kindIs "map" $old) -}}
{{- include "scatter.overlay" (list $old $over) -}}
{{- else if and (kindIs "slice" $over) (kindIs "slice" $old) (include "scatter.identity" $over) -}}
{{- range $item := $over -}}
{{- $known := false -}}
{{- range $other := $old -}}
{{- if eq (include "scatter.identity" (list $other)) (include "scatter.identity" (list $item)) -}}
{{- $known = true -}}
{{- include "scatter.overlay" (list $other $item) -}}
{{- end -}}
{{- end -}}
{{- if not $known }}{{ $old = append $old $item }}{{ end -}}
{{- end -}}
{{- $_ := set $under $key $old -}}
{{- else -}}
{{- $_ := set $under $key $over -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The merge key of a list's first item. Empty if the item has no such key. */}}
{{- define "scatter.identity" -}}
{{- $item := first . -}}
{{- if kindIs "map" $item -}}
{{- $metadata := get $item "metadata" | default dict -}}
{{- coalesce (get $item "mountPath") (get $item "topologyKey") (get $item "name") (get $metadata "name") | default "" -}}
{{- end -}}
{{- end -}}

{{/* Allows one pod of a component to be evicted at a time. A pod that is not ready counts against the budget. */}}
{{- define "scatter.budget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {{ include "scatter.metadata" (list (index . 0) (index . 1) (printf "%s-%s" (include "scatter.name" (index . 0)) (index . 1)) dict) | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: IfHealthyBudget
  selector:
    matchLabels: {{ include "scatter.selector" . | nindent 6 }}
{{- end -}}

{{/* The network policy rule that admits Prometheus. */}}
{{- define "scatter.monitoringIngress" -}}
{{- with .Values.monitoring.namespace }}
- from:
    - namespaceSelector:
        matchLabels: {kubernetes.io/metadata.name: {{ . }}}
  ports: [{port: http}]
{{- end }}
{{- end -}}

{{- define "scatter.serviceMonitor" -}}
{{- $component := . -}}
{{- $ := index . 0 -}}
{{- with $.Values.monitoring.serviceMonitors -}}
{{- if .enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{ include "scatter.metadata" (list $ (index $component 1) (printf "%s-%s" (include "scatter.name" $) (index $component 1)) dict .labels) | nindent 2 }}
spec:
  selector:
    matchLabels: {{ include "scatter.selector" $component | nindent 6 }}
  endpoints:
    - port: http
      path: /metrics
      interval: {{ .interval }}
      {{- with $.Values.security.wanted }}
      {{- if ne .http "off" }}
      scheme: https
      # Prometheus scrapes pods by IP address, and the certificates do not include pod addresses.
      tlsConfig: {serverName: {{ include "scatter.certificate.program" $component }}, ca: {{ toJson .root }}}
      authorization: {credentials: {name: {{ .tokens }}, key: prometheus.token}}
      {{- end }}
      {{- end }}
      # Alerts and dashboards identify clusters, programs and pods by these labels.
      relabelings:
        - {targetLabel: scatter_cluster, sourceLabels: [__meta_kubernetes_namespace], replacement: "$1/{{ include "scatter.name" $ }}"}
        - {targetLabel: job, replacement: scatter-{{ index $component 1 }}}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- end -}}
{{- end -}}
{{- end -}}
