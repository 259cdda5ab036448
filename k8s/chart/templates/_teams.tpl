{{/* The prefix of a team. Takes (list name team). */}}
{{- define "scatter.teams.prefix" -}}
{{- (index . 1).prefix | default (print (index . 0) "/") -}}
{{- end -}}

{{/* Rejects teams that could not work, or could reach the keys of others. Pods do not start with an invalid file. */}}
{{- define "scatter.teams.check" -}}
{{- $callers := .Values.security.callers -}}
{{- $namespaces := $callers.kubernetes.namespaces -}}
{{- if or $callers.teams $namespaces.enabled -}}
{{- if or $callers.configMap (not .Values.security.wanted.isOn) -}}
{{- $advice := "turn security on, and remove `configMap`" -}}
{{- fail (print "security.callers.teams and kubernetes.namespaces need the chart's auth file: " $advice) -}}
{{- end -}}
{{- end -}}
{{- $owners := dict "consul/" "Consul's clients" "consul-sessions/" "Consul's clients" -}}
{{- $claim := dict -}}
{{- if $namespaces.enabled -}}
{{- if not (or $callers.kubernetes.enabled (contains "issuer.cluster" $callers.file)) -}}
{{- fail "security.callers.kubernetes.namespaces needs `kubernetes.enabled`, or [issuer.cluster] in `file`" -}}
{{- end -}}
{{- $claim = dict $namespaces.prefix "the namespaces" -}}
{{- end -}}
{{- $claims := list $claim -}}
{{- range $name, $team := $callers.teams -}}
{{- if has $name (list "operator" "app" "prometheus" "backup" "backup-job" "data" "scrape" "namespace" "anyone") -}}
{{- fail (printf "security.callers.teams.%s: the chart uses this name itself" $name) -}}
{{- end -}}
{{- if and $callers.tokenSecret (not $team.tokens) -}}
{{- $reason := "the chart generates none with a `tokenSecret`" -}}
{{- fail (printf "security.callers.teams.%s needs `tokens`, because %s" $name $reason) -}}
{{- end -}}
{{- $claims = append $claims (dict (include "scatter.teams.prefix" (list $name $team)) (print "the team " $name)) -}}
{{- end -}}
{{- range $claims -}}
{{- range $prefix, $owner := . -}}
{{- range $taken, $other := $owners -}}
{{- if or (hasPrefix $prefix $taken) (hasPrefix $taken $prefix) -}}
{{- fail (printf "security.callers: the prefix %s of %s overlaps with %s of %s" $prefix $owner $taken $other) -}}
{{- end -}}
{{- end -}}
{{- $_ := set $owners $prefix $owner -}}
{{- end -}}
{{- end -}}
{{- include "scatter.teams.checkHeaders" $callers -}}
{{- include "scatter.teams.checkOwn" (list $callers (omit $owners "consul/" "consul-sessions/")) -}}
{{- end -}}

{{/* Rejects a table in `file` that the chart also writes for a team or the namespaces. Takes the callers. */}}
{{- define "scatter.teams.checkHeaders" -}}
{{- $entries := "" -}}
{{- range $name, $team := .teams -}}
{{- $prefix := include "scatter.teams.prefix" (list $name $team) -}}
{{- $entries = print $entries (include "scatter.teams.entry" (list $name $prefix $team "")) -}}
{{- end -}}
{{- $entries = print $entries (include "scatter.teams.namespaces" .kubernetes.namespaces) -}}
{{- $header := `(?m)^[ \t]*\[[^\]\n]+\]` -}}
{{- $ignored := `["' \t]` -}}
{{- $written := regexFindAll $header (regexReplaceAll $ignored $entries "") -1 -}}
{{- range regexFindAll $header .file -1 -}}
{{- if has (regexReplaceAll $ignored . "") $written -}}
{{- fail (printf "security.callers.file repeats %s, which the chart writes for a team or the namespaces" (trim .)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Rejects an `own` pattern in `file` that overlaps with a prefix of the chart. A placeholder stands for any text, but a
pattern may lie within the namespace's own prefix. Takes (list callers owners-by-prefix).
*/}}
{{- define "scatter.teams.checkOwn" -}}
{{- $callers := index . 0 -}}
{{- $owners := index . 1 -}}
{{- $namespace := print $callers.kubernetes.namespaces.prefix "{kubernetes.io/namespace}/" -}}
{{- $text := regexReplaceAll `("[^"\n]*"|'[^'\n]*')|#.*` $callers.file "${1}" -}}
{{- range regexFindAll `(?m)(^|[{,.])[ \t]*own[ \t]*=[ \t]*\[("[^"]*"|'[^']*'|[\s,])*\]` $text -1 -}}
{{- range regexFindAll `"[^"]*"|'[^']*'` . -1 -}}
{{- $pattern := substr 1 (int (sub (len .) 1)) . -}}
{{- $fixed := first (splitList "{" $pattern) -}}
{{- $isWithin := and $callers.kubernetes.namespaces.enabled (hasPrefix $namespace $pattern) -}}
{{- range $taken, $owner := $owners -}}
{{- if and (not $isWithin) (or (hasPrefix $fixed $taken) (hasPrefix $taken $fixed)) -}}
{{- fail (printf "security.callers.file: %s in `own` overlaps with %s of %s" $pattern $taken $owner) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The role, user and quota of one team. Takes (list name prefix limits credential). */}}
{{- define "scatter.teams.entry" }}
{{- $name := index . 0 }}
{{- $prefix := index . 1 | toJson }}
{{- $limits := index . 2 }}

[role.{{ $name }}]
own = [{{ $prefix }}]

[who.{{ $name }}]
roles = ["{{ $name }}"]
{{ index . 3 }}
{{- with $limits.requestsPerSecond }}
requests_per_second = {{ int64 . }}
{{- end }}
{{- with $limits.bytesPerSecond }}
bytes_per_second = {{ int64 . }}
{{- end }}
{{- if or $limits.bytes $limits.keys $limits.audit }}

[prefix.{{ $prefix }}]
{{- with $limits.bytes }}
bytes = {{ toJson . }}
{{- end }}
{{- with $limits.keys }}
keys = {{ int64 . }}
{{- end }}
{{- if $limits.audit }}
audit = true
{{- end }}
{{- end }}
{{- end }}

{{/* The part of the auth file for teams and namespaces. Takes (list $ last-day-of-tokens). */}}
{{- define "scatter.teams.file" }}
{{- $security := (index . 0).Values.security }}
{{- $last := index . 1 }}
{{- range $name, $team := $security.callers.teams }}
{{- $tokens := $team.tokens }}
{{- if not $tokens }}
{{- $tokens = list (printf "%s sha256:%s" $last (get $security.tokens $name | sha256sum)) }}
{{- end }}
{{- $prefix := include "scatter.teams.prefix" (list $name $team) }}
{{- include "scatter.teams.entry" (list $name $prefix $team (print "tokens = " (toJson $tokens))) }}
{{- end }}
{{- include "scatter.teams.namespaces" $security.callers.kubernetes.namespaces }}
{{- end }}

{{/* The entry for all namespaces, if they are enabled. Takes their values. */}}
{{- define "scatter.teams.namespaces" }}
{{- if .enabled }}
{{- $prefix := print .prefix "{kubernetes.io/namespace}/" }}
{{- include "scatter.teams.entry" (list "namespace" $prefix . `jwt = { issuer = "cluster" }`) }}
{{- end }}
{{- end }}
