{{/*
Settings are environment variables in the pod template. A change therefore rolls only the affected program. A pod that
restarts during the rollout keeps its settings, and a rollback restores the old settings.

The kubelet expands $(POD_NAME) and $(POD_NAMESPACE), so all nodes share one template and the manifests work in any
namespace.
*/}}

{{/* The port of an address such as 0.0.0.0:7000 or [::]:7000. */}}
{{- define "scatter.port" -}}
{{- regexFind "[0-9]+$" . -}}
{{- end -}}

{{/* Adds `consul.listen` to a program's settings, on the host of `http.listen`, unless they already have it. */}}
{{- define "scatter.consul.enable" -}}
{{- $listen := regexReplaceAll "[0-9]+$" .http.listen "8500" -}}
{{- $_ := set . "consul" (merge (dict) (.consul | default dict) (dict "listen" $listen)) -}}
{{- end -}}

{{/* The port on which a program serves Consul's API. Empty if it does not. Takes (list $ component). */}}
{{- define "scatter.consul.port" -}}
{{- $settings := fromYaml (include (printf "scatter.%s.settings" (index . 1)) (index . 0)) -}}
{{- include "scatter.port" (dig "consul" "listen" "" $settings) -}}
{{- end -}}

{{/* The nodes' settings as YAML: the chart's defaults, overridden by `config`. */}}
{{- define "scatter.node.settings" -}}
{{- $name := include "scatter.name" . -}}
{{- $settings := fromYaml (include "scatter.node.defaults" .) -}}
{{- include "scatter.overlay" (list $settings (fromYaml (include "scatter.security.settings" .))) -}}
{{- include "scatter.overlay" (list $settings .Values.node.config) -}}
{{- if and .Values.consul.enabled (not .Values.gateway.enabled) -}}
{{- include "scatter.consul.enable" $settings -}}
{{- end -}}
{{- $port := include "scatter.port" $settings.peer.listen -}}
{{- if not $settings.peer.advertise -}}
{{- $_ := set $settings.peer "advertise" (printf "$(POD_NAME).%s-peers.$(POD_NAMESPACE).svc:%s" $name $port) -}}
{{- else if not (contains "$(POD_NAME)" $settings.peer.advertise) -}}
{{- fail "node.config.peer.advertise must contain $(POD_NAME): every node needs an address of its own" -}}
{{- end -}}
{{- if not (hasKey $settings.cluster "founders") -}}
{{- $founders := list -}}
{{- range until (int .Values.node.founders) -}}
{{- $founders = append $founders ($settings.peer.advertise | replace "$(POD_NAME)" (printf "%s-node-%d" $name .)) -}}
{{- end -}}
{{- $_ := set $settings.cluster "founders" $founders -}}
{{- end -}}
{{- toYaml $settings -}}
{{- end -}}

{{- define "scatter.node.defaults" -}}
# Use a subdirectory, because the volume's root belongs to the system and may contain `lost+found`.
node: {data_dir: /var/lib/scatter/data}
peer: {listen: "0.0.0.0:7000", advertise: ""}
http: {listen: "0.0.0.0:7100", linger_ms: 5000}
storage: {cache_bytes: 0}
# Nodes need no seeds, because they also contact the initial members (`founders`). The headless Service would be a poor
# seed, since it may resolve to the node itself.
cluster: {{ with .Values.cluster.id }}{id: {{ quote . }}}{{ else }}{}{{ end }}
{{- if .Values.shortLivedNodes }}
policy: {short_lived_nodes: true}
{{- end }}
{{- end -}}

{{/* The seeds of gateways and the admin server: the initial members, then the headless Service as a fallback. */}}
{{- define "scatter.client.cluster" -}}
{{- $node := fromYaml (include "scatter.node.settings" .) -}}
{{- $peers := printf "%s-peers.$(POD_NAMESPACE).svc:%s" (include "scatter.name" .) (include "scatter.port" $node.peer.listen) -}}
{{- $cluster := dict "seeds" (append $node.cluster.founders $peers) -}}
{{- with $node.cluster.name }}{{ $_ := set $cluster "name" . }}{{ end -}}
{{- with $node.cluster.id }}{{ $_ := set $cluster "id" . }}{{ end -}}
{{- toYaml $cluster -}}
{{- end -}}

{{- define "scatter.gateway.settings" -}}
{{- $http := dict "listen" "0.0.0.0:8080" "linger_ms" 5000 -}}
{{- with .Values.gateway.ingress -}}
{{- if and .enabled .hosts }}{{ $_ := set $http "hosts" .hosts }}{{ end -}}
{{- end -}}
{{- $settings := dict "http" $http "cluster" (fromYaml (include "scatter.client.cluster" .)) -}}
{{- include "scatter.overlay" (list $settings (fromYaml (include "scatter.security.settings" .))) -}}
{{- if not .Values.gateway.ui.enabled }}{{ $_ := set $settings "ui" (dict "enabled" false) }}{{ end -}}
{{- include "scatter.overlay" (list $settings .Values.gateway.config) -}}
{{- if .Values.consul.enabled }}{{ include "scatter.consul.enable" $settings }}{{ end -}}
{{- toYaml $settings -}}
{{- end -}}

{{/* "true" if gateways serve the page for keys, and otherwise empty. */}}
{{- define "scatter.ui.enabled" -}}
{{- $settings := fromYaml (include "scatter.gateway.settings" .) -}}
{{- if and .Values.gateway.enabled (dig "ui" "enabled" true $settings) }}true{{ end -}}
{{- end -}}

{{/* The address of the page for keys at the Ingress's first host. Empty if there is none, or it is a wildcard. */}}
{{- define "scatter.ui.ingressUrl" -}}
{{- $ingress := .Values.gateway.ingress -}}
{{- if and $ingress.enabled $ingress.hosts (not (contains "*" (first $ingress.hosts))) -}}
{{- if include "scatter.ingress.hasTls" . }}https{{ else }}http{{ end }}://{{ first $ingress.hosts }}/ui/
{{- end -}}
{{- end -}}

{{- define "scatter.admin.settings" -}}
{{- $http := dict "listen" "0.0.0.0:8081" "linger_ms" 5000 -}}
{{- $settings := dict "http" $http "cluster" (fromYaml (include "scatter.client.cluster" .)) -}}
{{- include "scatter.overlay" (list $settings (fromYaml (include "scatter.security.settings" .))) -}}
{{- /* The default link suits the port forwarding that NOTES.txt shows. */ -}}
{{- if not (include "scatter.ui.enabled" .) -}}
{{- $_ := set $settings "admin" (dict "ui_url" "") -}}
{{- else if include "scatter.ui.ingressUrl" . -}}
{{- $_ := set $settings "admin" (dict "ui_url" (include "scatter.ui.ingressUrl" .)) -}}
{{- end -}}
{{- include "scatter.overlay" (list $settings .Values.admin.config) -}}
{{- toYaml $settings -}}
{{- end -}}

{{/* Settings as environment variables. */}}
{{- define "scatter.environment" -}}
- name: POD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: POD_NAMESPACE
  valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
{{- range $section, $keys := . }}
{{- range $key, $value := $keys }}
- name: SCATTER_{{ upper $section }}__{{ upper $key }}
  {{- if kindIs "slice" $value }}{{ $value = join "," $value }}{{ end }}
  value: {{ kindIs "string" $value | ternary $value (toJson $value) | toJson }}
{{- end }}
{{- end }}
{{- end -}}

{{/*
The termination grace period in seconds. It covers the linger and drain periods, leadership transfer and shutdown.
*/}}
{{- define "scatter.grace" -}}
{{- $http := .http -}}
{{- add 10 (ceil (divf (add (int64 ($http.linger_ms | default 0)) (int64 (hasKey $http "drain_ms" | ternary $http.drain_ms 5000))) 1000)) -}}
{{- end -}}

{{/* The startup, liveness and readiness probes. */}}
{{- define "scatter.probes" -}}
# Slow DNS or a long log replay can delay startup. Allow an hour before restarting the container.
startupProbe:
  httpGet: {path: /livez, port: http}
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 1800
livenessProbe:
  httpGet: {path: /livez, port: http}
  periodSeconds: 10
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: http}
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 2
{{- end -}}
