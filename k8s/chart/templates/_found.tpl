{{/*
An existing object as JSON, or the list of its kind if the name is empty. The result is an empty object if there is no
such object, or no cluster. Takes (list $ kind name).
*/}}
{{- define "scatter.found" -}}
{{- $api := has (index . 1) (list "StatefulSet" "Deployment") | ternary "apps/v1" "v1" -}}
{{- lookup $api (index . 1) (index . 0).Release.Namespace (index . 2) | toJson -}}
{{- end -}}
