{{- include "scatter.secure" . }}
{{- if or .Values.backup.enabled .Values.backup.follow.enabled }}
{{- include "scatter.backup.check" . }}
{{- include "scatter.objects" (list . "backup" "ServiceAccount" "PersistentVolumeClaim" "Job" "CronJob" "Deployment" "NetworkPolicy" "PrometheusRule") }}
{{- end }}

{{- define "scatter.backup.check" -}}
{{- if not .Values.gateway.enabled }}{{ fail "backups need gateway.enabled: they are read through the gateways" }}{{ end -}}
{{- with .Values.backup -}}
{{- if and .scratch.class (not .scratch.size) }}{{ fail "backup.scratch.class needs backup.scratch.size" }}{{ end -}}
{{- if and .volume.readWriteMany (not .volume.existingClaim) -}}
{{- fail "backup.volume.readWriteMany needs backup.volume.existingClaim" -}}
{{- end -}}
{{- if and .s3.url .volume.existingClaim }}{{ fail "set either backup.s3.url or backup.volume.existingClaim, not both" }}{{ end -}}
{{- if and (not .s3.url) (or .s3.secret .s3.endpoint .s3.region) }}{{ fail "backup.s3.url is missing, but other backup.s3 values are set" }}{{ end -}}
{{- end -}}
{{- end -}}

{{- define "scatter.backup.name" -}}
{{- include "scatter.name" . }}-backup
{{- end -}}

{{- define "scatter.backup.ServiceAccount" -}}
apiVersion: v1
kind: ServiceAccount
metadata: {{ include "scatter.metadata" (list . "backup" (include "scatter.backup.name" .) .Values.backup.serviceAccountAnnotations) | nindent 2 }}
automountServiceAccountToken: false
{{- end }}

{{/* The claim outlives the release. It lacks the instance label, because operators delete data volumes by that label. */}}
{{- define "scatter.backup.PersistentVolumeClaim" -}}
{{- if not (or .Values.backup.s3.url .Values.backup.volume.existingClaim) }}
{{- $keep := dict "helm.sh/resource-policy" "keep" "argocd.argoproj.io/sync-options" "Prune=false,Delete=false" }}
{{- $metadata := fromYaml (include "scatter.metadata" (list . "backup" (include "scatter.backup.name" .) $keep)) }}
{{- $_ := unset $metadata.labels "app.kubernetes.io/instance" }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{ toJson $metadata }}
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: {{ quote .Values.backup.volume.size }}}}
  {{- with .Values.backup.volume.class }}
  storageClassName: {{ quote . }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
Mounts a new claim once. Most storage classes bind a claim only when a pod uses it, so `helm --wait` would otherwise
wait for the first backup. The name has a hash, because a job's pod template is immutable.
*/}}
{{- define "scatter.backup.Job" -}}
{{- if include "scatter.backup.PersistentVolumeClaim" . }}
{{- $claim := fromJson (include "scatter.found" (list . "PersistentVolumeClaim" (include "scatter.backup.name" .))) }}
{{- if ne (dig "status" "phase" "" $claim) "Bound" }}
{{- $pod := include "scatter.backup.pod" (list . "backup" (list "--version")) }}
{{- $hash := print $pod (dig "Job" "spec" dict .Values.backup.merge | toJson) | sha256sum | trunc 5 }}
apiVersion: batch/v1
kind: Job
metadata: {{ include "scatter.metadata" (list . "backup" (printf "%s-bind-%s" (include "scatter.backup.name" .) $hash) dict) | nindent 2 }}
spec:
  template: {{ $pod | nindent 4 }}
{{- end }}
{{- end }}
{{- end }}

{{- define "scatter.backup.CronJob" -}}
{{- $backup := .Values.backup }}
{{- $target := $backup.s3.url | default "/backups" }}
{{- $create := list "backup" "create" $target }}
{{- with $backup.keep }}{{ $create = append $create (printf "--keep=%d" (int .)) }}{{ end }}
apiVersion: batch/v1
kind: CronJob
metadata: {{ include "scatter.metadata" (list . "backup" (include "scatter.backup.name" .) dict) | nindent 2 }}
spec:
  schedule: {{ quote $backup.schedule }}
  timeZone: {{ quote $backup.timeZone }}
  suspend: {{ or $backup.suspend (not $backup.enabled) }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 4
      activeDeadlineSeconds: {{ int $backup.deadlineSeconds }}
      template: {{ include "scatter.backup.pod" (list . "backup" (concat $create $backup.extraArgs)) | nindent 8 }}
---
# A template for `kubectl create job --from`. It never runs by itself: it is suspended, and its date is 31 February.
apiVersion: batch/v1
kind: CronJob
metadata: {{ include "scatter.metadata" (list . "backup" (print (include "scatter.name" .) "-restore" | trunc 52) dict) | nindent 2 }}
spec:
  schedule: "0 0 31 2 *"
  suspend: true
  jobTemplate:
    spec:
      backoffLimit: 0
      template: {{ include "scatter.backup.pod" (list . "operator" (list "restore" $target)) | nindent 8 }}
{{- end }}

{{- define "scatter.backup.Deployment" -}}
{{- $backup := .Values.backup }}
{{- if $backup.follow.enabled }}
{{- $follow := list "backup" "follow" ($backup.s3.url | default "/backups") }}
{{- with $backup.follow.keepFor }}{{ $follow = append $follow (print "--keep-for=" .) }}{{ end }}
{{- $pod := fromYaml (include "scatter.backup.pod" (list . "backup" (concat $follow $backup.follow.extraArgs))) }}
{{- $_ := set $pod.spec "restartPolicy" "Always" }}
{{- $_ := set $pod.metadata.labels "scatter.internal/follower" "true" }}
apiVersion: apps/v1
kind: Deployment
metadata: {{ include "scatter.metadata" (list . "backup" (print (include "scatter.name" .) "-follow") dict) | nindent 2 }}
spec:
  replicas: {{ ternary 0 1 $backup.suspend }}
  # The new pod continues where the old one stopped.
  strategy: {type: Recreate}
  selector:
    matchLabels: {{ include "scatter.selector" (list . "backup") | nindent 6 }}
      scatter.internal/follower: "true"
  template: {{ toJson $pod }}
{{- end }}
{{- end }}

{{/* A pod that runs scatterctl with access to the backups. Takes (list $ token arguments). */}}
{{- define "scatter.backup.pod" -}}
{{- $ := index . 0 -}}
{{- $backup := $.Values.backup -}}
{{- $security := merge (dict "token" (index . 1)) $.Values.security.wanted -}}
{{- $gateway := printf "%s-gateway:%d" (include "scatter.name" $) (int $.Values.gateway.service.port) -}}
{{- $access := fromYaml (include "scatter.ctl.access" (list $security "SCATTER_GATEWAY" $gateway)) -}}
{{- $volumes := (fromYaml (include "scatter.ctl.volumes" $security)).volumes | default list -}}
{{- $mounts := $access.volumeMounts | default list -}}
{{- $scratch := dict "emptyDir" dict -}}
{{- /* A finished pod keeps its claim, so only the commands that have temporary files get one. */ -}}
{{- with and (or (has "follow" (index . 2)) (has "restore" (index . 2))) $backup.scratch.size -}}
{{- $claim := dict "accessModes" (list "ReadWriteOnce") "resources" (dict "requests" (dict "storage" .)) -}}
{{- with $backup.scratch.class }}{{ $_ := set $claim "storageClassName" . }}{{ end -}}
{{- $scratch = dict "ephemeral" (dict "volumeClaimTemplate" (dict "spec" $claim)) -}}
{{- end -}}
{{- $volumes = append $volumes (set $scratch "name" "scratch") -}}
{{- $mounts = append $mounts (dict "name" "scratch" "mountPath" "/tmp") -}}
{{- $spec := fromYaml (include "scatter.podSpec" (list $ "backup")) -}}
{{- if not $backup.s3.url -}}
{{- $claim := $backup.volume.existingClaim | default (include "scatter.backup.name" $) -}}
{{- $volumes = append $volumes (dict "name" "backups" "persistentVolumeClaim" (dict "claimName" $claim)) -}}
{{- $mounts = append $mounts (dict "name" "backups" "mountPath" "/backups") -}}
{{- if $backup.follow.enabled -}}
{{- /* The follower keeps the volume attached to one host. The first pod can go anywhere, as it matches the term itself. */ -}}
{{- $pods := dict "matchLabels" (fromYaml (include "scatter.selector" (list $ "backup"))) -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $pods -}}
{{- $rule := dict "requiredDuringSchedulingIgnoredDuringExecution" (list $term) -}}
{{- if $backup.volume.readWriteMany -}}
{{- /* Such a claim serves several hosts. A pod on a lost host still counts, and would block all others. */ -}}
{{- $rule = dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $term)) -}}
{{- end -}}
{{- $_ := merge $spec (dict "affinity" (dict "podAffinity" $rule)) -}}
{{- end -}}
{{- end -}}
metadata: {{ include "scatter.podMetadata" (list $ "backup") | nindent 2 }}
spec:
  {{- toYaml $spec | nindent 2 }}
  serviceAccountName: {{ include "scatter.backup.name" $ }}
  restartPolicy: Never
  volumes: {{ toJson $volumes }}
  containers:
    - name: scatterctl
      {{- include "scatter.container" (list $ "backup") | nindent 6 }}
      args: {{ toJson (index . 2) }}
      volumeMounts: {{ toJson $mounts }}
      env:
        {{- toYaml $access.env | nindent 8 }}
        {{- if not $backup.s3.url }}
        # Keeps the checkpoint of a restore for the next job's --resume.
        - {name: XDG_STATE_HOME, value: /backups/.state}
        {{- end }}
        {{- with $backup.s3.region }}
        - {name: AWS_REGION, value: {{ quote . }}}
        {{- end }}
        {{- with $backup.s3.endpoint }}
        - {name: AWS_ENDPOINT_URL, value: {{ quote . }}}
        {{- end }}
      {{- with $backup.s3.secret }}
      envFrom: [{secretRef: {name: {{ quote . }}}}]
      {{- end }}
{{- end -}}

{{/* The pods accept no connections. Their egress is restricted only if that of the programs is. */}}
{{- define "scatter.backup.NetworkPolicy" -}}
{{- if .Values.networkPolicy.enabled }}
{{- $programs := fromYaml (include "scatter.security.egress" .) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{ include "scatter.metadata" (list . "backup" (include "scatter.backup.name" .) dict) | nindent 2 }}
spec:
  podSelector:
    matchLabels: {{ include "scatter.selector" (list . "backup") | nindent 6 }}
  policyTypes: {{ toJson $programs.policyTypes }}
  {{- if $programs.egress }}
  egress:
    - to:
        - podSelector:
            matchLabels: {{ include "scatter.selector" (list . "gateway") | nindent 14 }}
    - {{ include "scatter.security.dns" . }}
    {{- if .Values.backup.s3.url }}
    {{- $url := urlParse .Values.backup.s3.endpoint }}
    - ports: [{port: {{ regexFind ":[0-9]+$" $url.host | trimPrefix ":" | default (eq $url.scheme "http" | ternary 80 443) }}}]
    {{- end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Tells the alerts which kinds of backup this cluster has, and how old the last one may be. */}}
{{- define "scatter.backup.PrometheusRule" -}}
{{- if .Values.monitoring.rules.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{ include "scatter.metadata" (list . "backup" (include "scatter.backup.name" .) dict .Values.monitoring.rules.labels) | nindent 2 }}
spec:
  groups:
    - name: scatter-backup
      rules:
        - record: scatter:backup_max_age_seconds
          expr: vector({{ mul .Values.backup.alertAfterHours 3600 }})
          labels: {scatter_cluster: "{{ .Release.Namespace }}/{{ include "scatter.name" . }}"}
        {{- if and .Values.backup.follow.enabled (not .Values.backup.suspend) }}
        - record: scatter:backup_follows
          expr: vector(1)
          labels: {scatter_cluster: "{{ .Release.Namespace }}/{{ include "scatter.name" . }}"}
        {{- end }}
{{- end }}
{{- end }}
