{{/*
Computes the security configuration once for all templates. `.Values.security.running` is the state before this upgrade,
and `.wanted` the state after it. Each holds the three modes and the locations of the CA certificate and tokens.

The state is saved in an annotation of the nodes' Service, which every release has. A missing Service means a new
installation. A Service without the annotation comes from a chart without security support.
*/}}
{{- define "scatter.secure" -}}
{{- if not (get (.Values.security | default dict) "wanted") -}}
{{- include "scatter.complete" (list .Values (fromYaml (include "scatter.defaults" .))) -}}
{{- $security := .Values.security -}}
{{- $name := include "scatter.name" . -}}
{{- $running := dict -}}
{{- with fromJson (include "scatter.found" (list . "Service" (printf "%s-peers" $name))) -}}
{{- $running = dig "metadata" "annotations" "scatter.internal/security" `{"peers": "off", "http": "off", "auth": "off"}` . | fromJson -}}
{{- end -}}
{{- $wanted := dict -}}
{{- range $key, $strictest := dict "peers" "require" "http" "require" "auth" "on" -}}
{{- $mode := get $security $key -}}
{{- /* YAML reads a bare on or off as a boolean. */ -}}
{{- if kindIs "bool" $mode }}{{ $mode = ternary "on" "off" $mode }}{{ end -}}
{{- $_ := set $wanted $key (coalesce $mode (get $running $key) $strictest) -}}
{{- end -}}
{{- $_ := set $wanted "isOn" (ne (print $wanted.peers $wanted.http $wanted.auth) "offoffoff") -}}
{{- /* Keep the files after security is turned off, because old pods still mount them. */ -}}
{{- $_ := set $wanted "hasFiles" (or $wanted.isOn (eq (toString $running.hasFiles) "true")) -}}
{{- $_ := set $wanted "tokens" ($security.callers.tokenSecret | default (printf "%s-tokens" $name)) -}}
{{- $root := dict "secret" (dict "name" (include "scatter.certificate.secret" (list . "node")) "key" "ca.crt") -}}
{{- if $security.certificates.authority -}}
{{- $root = dict "configMap" (dict "name" (printf "%s-security" $name) "key" "authority.pem") -}}
{{- end -}}
{{- $_ := set $wanted "root" $root -}}
{{- $_ := set $security "wanted" $wanted -}}
{{- $_ := set $security "running" ($running | default $wanted) -}}
{{- include "scatter.security.check" . -}}
{{- include "scatter.teams.check" . -}}
{{- end -}}
{{- end -}}

{{/* Rejects invalid combinations of security values. */}}
{{- define "scatter.security.check" -}}
{{- range $component := list "node" "gateway" "admin" -}}
{{- range $setting, $value := dict "tls.peers" "peers" "tls.http" "http" "auth.mode" "auth" -}}
{{- $path := splitList "." $setting -}}
{{- if dig (first $path) (last $path) "" (index $.Values $component).config -}}
{{- fail (printf "%s.config.%s: set security.%s instead, so that it also applies to hooks, monitors and the other programs" $component $setting $value) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- with .Values.gateway -}}
{{- if and .enabled .ingress.enabled (ne $.Values.security.wanted.auth "off") (not .ingress.allowPlaintext) (not (include "scatter.ingress.hasTls" $)) -}}
{{- fail "the Ingress has no TLS, so tokens would travel in the clear: set gateway.ingress.tlsSecret, or gateway.ingress.allowPlaintext=true if TLS is configured elsewhere" -}}
{{- end -}}
{{- end -}}
{{- with .Values.security -}}
{{- if has (printf "%s %s" .running.peers .wanted.peers) (list "off require" "require off") -}}
{{- fail (printf "security.peers cannot go from %s to %s in one step: old and new pods could not connect. Upgrade to allow first" .running.peers .wanted.peers) -}}
{{- end -}}
{{- if and (eq .wanted.auth "on") (eq .wanted.http "off") -}}
{{- fail "security.auth is on and security.http is off: tokens would travel in the clear, and scatterctl only sends them over TLS" -}}
{{- end -}}
{{- $given := compact (values .certificates.secrets) -}}
{{- if and $given (or (ne (len $given) 3) .certificates.certManager.enabled) -}}
{{- fail "security.certificates.secrets needs all of node, gateway and admin, and cannot be used with certManager" -}}
{{- end -}}
{{- if and .callers.configMap (or .callers.file (not .callers.tokenSecret)) -}}
{{- fail "security.callers.configMap replaces the auth file: it needs a tokenSecret and cannot be used with `file`" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* "true" if the Ingress has a `tls` section, and otherwise empty. `merge` overrides `tlsSecret`. */}}
{{- define "scatter.ingress.hasTls" -}}
{{- if dig "Ingress" "spec" "tls" .Values.gateway.ingress.tlsSecret (.Values.gateway.merge | default dict) }}true{{ end -}}
{{- end -}}

{{/*
The suffix of the secret with which ingress-nginx verifies the gateways: `ca` for one of the chart, and `cert` for one
of cert-manager. Empty without TLS, and if the operator's annotations decide. nginx would present the key in a program's
secret as its own, so it gets none of those.
*/}}
{{- define "scatter.ingress.authority" -}}
{{- $gateway := .Values.gateway -}}
{{- $prefix := "nginx.ingress.kubernetes.io/proxy-ssl-" -}}
{{- $own := merge dict (dig "Ingress" "metadata" "annotations" dict ($gateway.merge | default dict) | default dict) ($gateway.ingress.annotations | default dict) -}}
{{- $isOwn := or (get $own (print $prefix "secret")) (eq (toString (get $own (print $prefix "verify"))) "off") -}}
{{- if and $gateway.enabled $gateway.ingress.enabled (eq (include "scatter.security.scheme" .) "https") (not $isOwn) -}}
{{- $certificates := .Values.security.certificates -}}
{{- if dig "tls" "http_certificate" "" $gateway.config -}}
{{- fail (printf "the Ingress cannot verify gateway.config.tls.http_certificate: set %ssecret and %sname, and %sverify=on, in gateway.ingress.annotations" $prefix $prefix $prefix) -}}
{{- else if or $certificates.authority (not $certificates.certManager.enabled) -}}
ca
{{- else if dig "tls" "http_clients" "" $gateway.config -}}
{{- fail "with cert-manager and gateway.config.tls.http_clients, the Ingress needs the CA certificate in security.certificates.authority" -}}
{{- else -}}
cert
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The name of the secret with a program's tls.crt, tls.key and ca.crt. Takes (list $ component). */}}
{{- define "scatter.certificate.secret" -}}
{{- $certificates := (index . 0).Values.security.certificates -}}
{{- $own := printf "%s-%s-%s" (include "scatter.name" (index . 0)) (index . 1) (ternary "cert" "tls" $certificates.certManager.enabled) -}}
{{- get $certificates.secrets (index . 1) | default $own -}}
{{- end -}}

{{/* The DNS name that identifies the kind of program in a certificate. Takes (list $ component). */}}
{{- define "scatter.certificate.program" -}}
{{- printf "%s.%s.scatter.internal" (index . 1) (dig "cluster" "name" "scatter" (index . 0).Values.node.config) -}}
{{- end -}}

{{/*
All names and addresses in a program's certificate, as YAML. localhost is included for `kubectl port-forward`. Takes
(list $ component).
*/}}
{{- define "scatter.certificate.names" -}}
{{- $ := index . 0 -}}
{{- $component := index . 1 -}}
{{- $hosts := list (include "scatter.certificate.program" .) "localhost" "127.0.0.1" -}}
{{- if ne $component "node" -}}
{{- $service := printf "%s-%s" (include "scatter.name" $) $component -}}
{{- $long := printf "%s.%s" $service $.Release.Namespace -}}
{{- $hosts = concat $hosts (list $service $long (print $long ".svc") (print $long ".svc.cluster.local")) $.Values.security.certificates.hosts -}}
{{- end -}}
{{- if and (eq $component "gateway") $.Values.gateway.ingress.enabled }}{{ $hosts = concat $hosts $.Values.gateway.ingress.hosts }}{{ end -}}
{{- $names := dict "dnsNames" list "ipAddresses" list -}}
{{- range uniq $hosts -}}
{{- $kind := regexMatch "^[0-9.]+$|:" . | ternary "ipAddresses" "dnsNames" -}}
{{- $_ := set $names $kind (append (get $names $kind) .) -}}
{{- end -}}
{{- toYaml $names -}}
{{- end -}}

{{/* The settings of [tls] and [auth], which are the same for all programs. A mode must be set even if it is off. */}}
{{- define "scatter.security.settings" -}}
{{- with .Values.security.wanted -}}
{{- if .isOn -}}
tls:
  peers: {{ quote .peers }}
  http: {{ quote .http }}
  certificate: /etc/scatter/security/tls.crt
  key: /etc/scatter/security/tls.key
  authority: /etc/scatter/security/authority.pem
  revoked: /etc/scatter/security/revoked.pem
auth:
  mode: {{ quote .auth }}
  file: /etc/scatter/security/auth.toml
{{- else -}}
tls: {peers: "off", http: "off"}
auth: {mode: "off"}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The CA certificate as a source of a projected volume. Takes `running` or `wanted`. */}}
{{- define "scatter.security.root" -}}
{{- range $kind, $place := .root -}}
{{ $kind }}: {name: {{ $place.name }}, items: [{key: {{ $place.key }}, path: authority.pem}]}
{{- end -}}
{{- end -}}

{{/*
A program's security files, in one volume that is mounted without subPath. The kubelet can then update the files in
place, and replaces a certificate and its key together. Only the pod's group can read them. Takes (list $ component).
*/}}
{{- define "scatter.security.volumes" -}}
{{- $security := (index . 0).Values.security -}}
{{- $own := printf "%s-security" (include "scatter.name" (index . 0)) -}}
{{- if $security.wanted.isOn -}}
- name: security
  projected:
    defaultMode: 288
    sources:
      - secret:
          name: {{ include "scatter.certificate.secret" . }}
          items: [{key: tls.crt, path: tls.crt}, {key: tls.key, path: tls.key}]
      - {{ include "scatter.security.root" $security.wanted }}
      - configMap: {name: {{ $own }}, items: [{key: revoked.pem, path: revoked.pem}]}
      - configMap: {name: {{ $security.callers.configMap | default $own }}, items: [{key: auth.toml, path: auth.toml}]}
{{- if $security.callers.kubernetes.enabled }}
- name: account
  projected:
    defaultMode: 288
    sources:
      - serviceAccountToken: {path: token, expirationSeconds: 3600}
      - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
{{- end }}
{{- end -}}
{{- end -}}

{{- define "scatter.security.mounts" -}}
{{- if .Values.security.wanted.isOn -}}
- {name: security, mountPath: /etc/scatter/security, readOnly: true}
{{- if .Values.security.callers.kubernetes.enabled }}
- {name: account, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
{{- end }}
{{- end -}}
{{- end -}}

{{/* The policy types and egress rules. Egress is restricted only if the API server's addresses are set. */}}
{{- define "scatter.security.egress" -}}
{{- $kubernetes := .Values.security.callers.kubernetes -}}
{{- if and $kubernetes.enabled $kubernetes.apiServer -}}
policyTypes: [Ingress, Egress]
egress:
  - to:
      {{- range $kubernetes.apiServer }}
      - ipBlock: {cidr: {{ quote . }}}
      {{- end }}
    ports: [{port: 443}, {port: 6443}]
  - to:
      - podSelector:
          matchLabels: {{ include "scatter.selector" (list . "node") | nindent 12 }}
  - {{ include "scatter.security.dns" . }}
{{- else -}}
policyTypes: [Ingress]
{{- end -}}
{{- end -}}

{{/* The egress rule for DNS. OpenShift's DNS servers listen on 5353. */}}
{{- define "scatter.security.dns" -}}
ports: [{port: 53, protocol: UDP}, {port: 53}, {port: 5353, protocol: UDP}, {port: 5353}]
{{- end -}}

{{/* The scheme that proxies use for a Service. Both old and new pods must accept it during a rollout. */}}
{{- define "scatter.security.scheme" -}}
{{- with .Values.security -}}
{{- or (eq .wanted.http "off") (and (eq .wanted.http "allow") (eq .running.http "off")) | ternary "http" "https" -}}
{{- end -}}
{{- end -}}

{{/* The mounts and variables of a scatterctl container. Takes (list `running`-or-`wanted` variable host:port). */}}
{{- define "scatter.ctl.access" -}}
{{- $access := index . 0 -}}
{{- if ne $access.http "off" -}}
volumeMounts: [{name: security, mountPath: /etc/scatter/security, readOnly: true}]
{{- end }}
# `env` comes last, so that the including template can append variables.
env:
  - {name: {{ index . 1 }}, value: "{{ eq $access.http "off" | ternary "http" "https" }}://{{ index . 2 }}"}
{{- if ne $access.http "off" }}
  - {name: SCATTER_AUTHORITY, value: /etc/scatter/security/authority.pem}
  - {name: SCATTER_TOKEN_FILE, value: /etc/scatter/security/{{ $access.token | default "operator" }}.token}
{{- end }}
{{- end -}}

{{/* The volume with scatterctl's CA certificate and token. Takes `running` or `wanted`, which may name a `token`. */}}
{{- define "scatter.ctl.volumes" -}}
{{- $token := print (.token | default "operator") ".token" -}}
{{- if ne .http "off" -}}
volumes:
  - name: security
    projected:
      defaultMode: 288
      sources:
        - {{ include "scatter.security.root" . }}
        # Optional, so that a missing token is reported by scatterctl and does not keep the pod from starting.
        - secret: {name: {{ .tokens }}, optional: true, items: [{key: {{ $token }}, path: {{ $token }}}]}
{{- end -}}
{{- end -}}
