{{- include "scatter.secure" . }}
{{- if .Values.maintenance.command }}
{{- include "scatter.objects" (list . "maintenance" "Pod") }}
{{- end }}

{{/* Runs one command on a node's volume. Upgrades refuse it, because a rollback would repeat the command. */}}
{{- define "scatter.maintenance.Pod" -}}
{{- if .Release.IsUpgrade }}{{ fail "maintenance.command is only for `helm template --show-only templates/maintenance.yaml`" }}{{ end }}
{{- $values := .Values.maintenance }}
{{- if not $values.pod }}{{ fail "maintenance.command needs maintenance.pod, the node whose volume to mount" }}{{ end }}
{{- /* Another image may run beside the node, so it does not request a node's resources. */}}
{{- $container := fromYaml (include "scatter.container" (list . (empty $values.image | ternary "node" "ctl"))) }}
{{- with $values.image }}{{ $_ := set $container "image" . }}{{ end }}
{{- /* The files belong to the node's user and SELinux level, which `node.merge` may set. */}}
{{- $node := (fromJson (include "scatter.node.merged" .)).spec.template.spec }}
{{- $pod := omit (fromYaml (include "scatter.podSpec" (list . "node"))) "affinity" }}
{{- $_ := set $pod "securityContext" ($node.securityContext | default dict) }}
{{- range $node.containers }}
{{- if eq .name "node" }}{{ $_ := set $container "securityContext" (.securityContext | default dict) }}{{ end }}
{{- end }}
{{- $dataDir := (fromYaml (include "scatter.node.settings" .)).node.data_dir }}
apiVersion: v1
kind: Pod
metadata: {{ include "scatter.metadata" (list . "maintenance" (print (include "scatter.name" .) "-maintenance") dict) | nindent 2 }}
spec:
  {{- toYaml $pod | nindent 2 }}
  # A running node keeps its volume attached to its host.
  affinity:
    podAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            labelSelector: {matchLabels: {statefulset.kubernetes.io/pod-name: {{ quote $values.pod }}}}
  restartPolicy: Never
  volumes: [{name: data, persistentVolumeClaim: {claimName: "data-{{ $values.pod }}"}}]
  containers:
    - name: maintenance
      {{- toYaml $container | nindent 6 }}
      command: {{ toJson $values.command }}
      volumeMounts: [{name: data, mountPath: {{ dir $dataDir | quote }}}]
{{- end }}
