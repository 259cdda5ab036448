{{- include "scatter.objects" (list . "monitoring" "PrometheusRule" "ConfigMap") }}

{{/* Wraps the Prometheus rule files in `alerts/`, and changes only the address of their runbooks. */}}
{{- define "scatter.monitoring.PrometheusRule" -}}
{{- $groups := list }}
{{- $manual := print (trimSuffix "/" .Values.monitoring.rules.runbookBaseUrl) "/" }}
{{- range $path, $bytes := .Files.Glob "alerts/*.yaml" }}
{{- $groups = concat $groups (toString $bytes | replace "http://127.0.0.1:8900/" $manual | fromYaml).groups }}
{{- end }}
{{- if and .Values.monitoring.rules.enabled $groups }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{ include "scatter.metadata" (list . "monitoring" (include "scatter.name" .) dict .Values.monitoring.rules.labels) | nindent 2 }}
spec:
  groups: {{ toYaml $groups | nindent 4 }}
{{- end }}
{{- end }}

{{/* Wraps the Grafana dashboards in `dashboards/`, unchanged. */}}
{{- define "scatter.monitoring.ConfigMap" -}}
{{- if .Values.monitoring.dashboards.enabled }}
{{- range $path, $bytes := .Files.Glob "dashboards/*.json" }}
{{- $file := base $path }}
{{- $name := printf "%s-grafana-%s" (include "scatter.name" $) (trimSuffix ".json" $file | lower | replace "_" "-") }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{ include "scatter.metadata" (list $ "monitoring" $name dict $.Values.monitoring.dashboards.labels) | nindent 2 }}
data:
  # Grafana's sidecar writes the dashboards of all charts into one directory, under their keys.
  scatter-{{ $file }}: {{ toString $bytes | toJson }}
{{- end }}
{{- end }}
{{- end }}
