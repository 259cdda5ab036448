{{- include "scatter.objects" (list . "ctl" "Job" "Pod") }}

{{/*
Empties nodes before they are taken away. If that cannot be, Helm changes nothing, and shows why. Before an upgrade it meets the admin
program as that runs. A rollback to here comes from a later revision, which is nearer to this one than to the one before.
*/}}
{{- define "scatter.ctl.Job" -}}
{{- if and .Values.admin.enabled .Values.node.drain.enabled }}
{{- with .Values.security }}
{{- if eq (include "scatter.ctl.volumes" .running) (include "scatter.ctl.volumes" .wanted) }}
{{- include "scatter.ctl.drain" (list $ "drain" "pre-upgrade,pre-rollback" .wanted) }}
{{- else }}
{{- include "scatter.ctl.drain" (list $ "drain" "pre-upgrade" .running) }}
---
{{- include "scatter.ctl.drain" (list $ "drain-back" "pre-rollback" .wanted) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* Takes (list $ name hooks `running`-or-`wanted`). */}}
{{- define "scatter.ctl.drain" -}}
{{- $job := index . 1 }}
{{- $when := index . 2 }}
{{- $access := index . 3 }}
{{- with index . 0 }}
{{- $name := include "scatter.name" . }}
{{- $hook := dict "helm.sh/hook" $when "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" "helm.sh/hook-output-log-policy" "hook-failed" }}
apiVersion: batch/v1
kind: Job
metadata: {{ include "scatter.metadata" (list . "ctl" (printf "%s-%s" $name $job) $hook) | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata: {{ include "scatter.podMetadata" (list . "ctl") | nindent 6 }}
    spec:
      {{- include "scatter.podSpec" (list . "ctl") | nindent 6 }}
      restartPolicy: Never
      {{- include "scatter.ctl.volumes" $access | nindent 6 }}
      containers:
        - name: drain
          {{- include "scatter.container" (list . "ctl") | nindent 10 }}
          args:
            - drain
            - --pods={{ $name }}-node
            - --keep={{ int .Values.node.replicas }}
            - --wait
            - --if-reachable
            - --timeout={{ .Values.node.drain.timeout }}
          {{- include "scatter.ctl.access" (list $access "SCATTER_ADMIN" (print $name "-admin:8081")) | nindent 10 }}
{{- end }}
{{- end }}

{{/* `helm test`: a key is written and read, and the cluster is asked what is wrong. */}}
{{- define "scatter.ctl.Pod" -}}
{{- if .Values.gateway.enabled }}
{{- $name := include "scatter.name" . }}
{{- $access := .Values.security.wanted }}
{{- $gateway := include "scatter.ctl.access" (list $access "SCATTER_GATEWAY" (printf "%s-gateway:%d" $name (int .Values.gateway.service.port))) }}
{{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation" }}
{{- $pod := fromYaml (include "scatter.podMetadata" (list . "ctl")) }}
apiVersion: v1
kind: Pod
metadata: {{ include "scatter.metadata" (list . "ctl" (printf "%s-test" $name) (merge $hook ($pod.annotations | default dict))) | nindent 2 }}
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
      # To `doctor` a cluster that is open is at fault, even if its values want it so.
      args: {{ eq (list $access.peers $access.http $access.auth | join " ") "require require on" | ternary "[doctor]" "[ring, --check]" }}
      {{- include "scatter.ctl.access" (list $access "SCATTER_ADMIN" (print $name "-admin:8081")) | nindent 6 }}
    {{- end }}
{{- end }}
{{- end }}
