{{- /*
`helm test --logs` needs pods with one container each. The steps are defined as one pod, so that `ctl.merge.Pod` can
address them by name, and are then split into pods that run in order. Containers that the user adds go into every pod.
*/}}
{{- with $whole := fromYaml (include "scatter.objects" (list . "ctl" "Pod")) }}
{{- $suffixes := dict "put" "" "get" "-get" "doctor" "-doctor" }}
{{- $steps := list }}
{{- range $field := list "initContainers" "containers" }}
{{- $added := list }}
{{- range get $whole.spec $field | default list }}
{{- if hasKey $suffixes .name }}{{ $steps = append $steps . }}{{ else }}{{ $added = append $added . }}{{ end }}
{{- end }}
{{- $_ := set $whole.spec $field $added }}
{{- end }}
{{- range $weight, $step := $steps }}
{{- $pod := deepCopy $whole }}
{{- $_ := set $pod.metadata "name" (print $pod.metadata.name (get $suffixes $step.name)) }}
{{- $_ := set $pod.metadata.annotations "helm.sh/hook-weight" (toString $weight) }}
{{- $_ := set $pod.spec "containers" (prepend $pod.spec.containers $step) }}
---
{{ toYaml $pod }}
{{- end }}
{{- end }}

{{/* Writes a key, reads it, and checks the cluster's health. */}}
{{- define "scatter.ctl.Pod" -}}
{{- if .Values.gateway.enabled }}
{{- $name := include "scatter.name" . }}
{{- $access := .Values.security.wanted }}
{{- $address := printf "%s-gateway:%d" $name (int .Values.gateway.service.port) }}
{{- $gateway := include "scatter.ctl.access" (list $access "SCATTER_GATEWAY" $address) }}
{{- /* Older versions of Helm may delete the pods before `--logs` reads them. */}}
{{- $cleanup := semverCompare ">=4.2.0-0" .Capabilities.HelmVersion.Version | ternary ",hook-succeeded" "" }}
{{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" (print "before-hook-creation" $cleanup) }}
{{- $pod := fromYaml (include "scatter.podMetadata" (list . "ctl")) }}
{{- $annotations := merge $hook ($pod.annotations | default dict) }}
apiVersion: v1
kind: Pod
metadata: {{ include "scatter.metadata" (list . "ctl" (print $name "-test") $annotations $pod.labels) | nindent 2 }}
spec:
  {{- include "scatter.podSpec" (list . "ctl") | nindent 2 }}
  restartPolicy: Never
  {{- include "scatter.ctl.volumes" $access | nindent 2 }}
  initContainers:
    - name: put
      {{- include "scatter.container" (list . "ctl") | nindent 6 }}
      args: [put, helm-test/{{ .Release.Name }}, written by helm test, --ttl=10m]
      {{- $gateway | nindent 6 }}
  containers:
    - name: get
      {{- include "scatter.container" (list . "ctl") | nindent 6 }}
      args: [get, helm-test/{{ .Release.Name }}]
      {{- $gateway | nindent 6 }}
    {{- if .Values.admin.enabled }}
    - name: doctor
      {{- include "scatter.container" (list . "ctl") | nindent 6 }}
      # `doctor` fails on a cluster that is unprotected or too small, even if the values ask for one.
      {{- $isProtected := eq (list $access.peers $access.http $access.auth | join " ") "require require on" }}
      {{- $isReplicated := ge (int .Values.node.replicas) (int (dig "policy" "min_size" 3 .Values.node.config)) }}
      args: {{ and $isProtected $isReplicated | ternary "[doctor]" "[ring, --check]" }}
      {{- include "scatter.ctl.access" (list $access "SCATTER_ADMIN" (print $name "-admin:8081")) | nindent 6 }}
    {{- end }}
{{- end }}
{{- end }}
