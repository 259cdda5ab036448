{{- include "scatter.objects" (list . "ctl" "ConfigMap" "Job") }}

{{/* The deployed number of nodes, for drain jobs that could not look it up when they were rendered. */}}
{{- define "scatter.ctl.ConfigMap" -}}
apiVersion: v1
kind: ConfigMap
metadata: {{ include "scatter.metadata" (list . "ctl" (print (include "scatter.name" .) "-size") dict) | nindent 2 }}
data: {nodes: "{{ int .Values.node.replicas }}"}
{{- end }}

{{/*
Drains nodes before they are removed. If the job fails, Helm changes nothing.

An upgrade that sees the StatefulSet runs the job only if it removes nodes. A rollback runs the job that was rendered
with its target revision, and Argo CD renders without a cluster, so these jobs read the ConfigMap when they run.
*/}}
{{- define "scatter.ctl.Job" -}}
{{- if and .Values.admin.enabled .Values.node.drain.enabled }}
{{- $nodes := fromJson (include "scatter.found" (list . "StatefulSet" (print (include "scatter.name" .) "-node"))) }}
{{- $removesNodes := gt (int (dig "spec" "replicas" 0 $nodes)) (int .Values.node.replicas) }}
{{- if or $removesNodes (not $nodes) }}
{{- include "scatter.ctl.drain" (list . "drain" "pre-upgrade" .Values.security.running $removesNodes) }}
{{- end }}
---
{{- include "scatter.ctl.drain" (list . "drain-back" "pre-rollback" .Values.security.wanted false) }}
{{- end }}
{{- end }}

{{/* Takes (list $ name hook `running`-or-`wanted` isKnownToRemoveNodes). */}}
{{- define "scatter.ctl.drain" -}}
{{- $job := index . 1 }}
{{- $when := index . 2 }}
{{- $access := index . 3 }}
{{- $removesNodes := index . 4 }}
{{- with index . 0 }}
{{- $name := include "scatter.name" . }}
{{- $hook := dict "helm.sh/hook" $when "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" "helm.sh/hook-output-log-policy" "hook-failed" }}
apiVersion: batch/v1
kind: Job
metadata: {{ include "scatter.metadata" (list . "ctl" (printf "%s-%s" $name $job) $hook) | nindent 2 }}
spec:
  backoffLimit: 0
  # Helm never deletes a failed job, not even on uninstall.
  ttlSecondsAfterFinished: 86400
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
            {{- if not $removesNodes }}
            - --if-reachable
            {{- end }}
            - --timeout={{ .Values.node.drain.timeout }}
          {{- include "scatter.ctl.access" (list $access "SCATTER_ADMIN" (print $name "-admin:8081")) | nindent 10 }}
            {{- if not $removesNodes }}
            - name: SCATTER_CURRENT_PODS
              valueFrom: {configMapKeyRef: {name: {{ $name }}-size, key: nodes, optional: true}}
            {{- end }}
{{- end }}
{{- end }}
