{{/* An object that the cluster has already, as JSON; an empty one if there is none, or no cluster. Takes (list $ kind name). */}}
{{- define "scatter.found" -}}
{{- lookup "v1" (index . 1) (index . 0).Release.Namespace (index . 2) | toJson -}}
{{- end -}}
