{{/* The name is short enough for the suffixes that Kubernetes adds. */}}
{{- define "holdfast.name" -}}
{{ contains "holdfast" .Release.Name | ternary .Release.Name (printf "%s-holdfast" .Release.Name) | trunc 52 | trimSuffix "-" }}
{{- end }}

{{- define "holdfast.witness" -}}
{{ include "holdfast.name" . | trunc 44 | trimSuffix "-" }}-witness
{{- end }}

{{- define "holdfast.hasWitness" -}}
{{ if and (eq .Values.mode "failover") .Values.failover.witness }}true{{ end }}
{{- end }}

{{- define "holdfast.secret" -}}
{{ .Values.auth.existingSecret | default (include "holdfast.name" .) }}
{{- end }}

{{/* When scripts/check-password runs, if ever. A revision is rendered before it is known what a rollback to it changes. */}}
{{- define "holdfast.passwordHooks" -}}
{{- if and (ne .Values.mode "standalone") (not .Values.auth.existingSecret) }}
{{- $old := dig "data" "password" "" (lookup "v1" "Secret" .Release.Namespace (include "holdfast.name" .)) }}
{{- if and $old .Values.auth.password (ne $old (b64enc .Values.auth.password)) }}pre-upgrade,{{ end }}pre-rollback
{{- end }}
{{- end }}

{{/* The stage of TLS: off, optional or required. */}}
{{- define "holdfast.tls" -}}
{{ empty .Values.tls.existingSecret | ternary "off" (.Values.tls.mode | default "required") }}
{{- end }}

{{/* A pod's open ports for clients by name, as JSON. */}}
{{- define "holdfast.clientPorts" -}}
{{- $ports := dict }}
{{- if ne (include "holdfast.tls" .) "required" }}{{ $ports = merge $ports (dict "redis" 6379 "standalone" 6380) }}{{ end }}
{{- if ne (include "holdfast.tls" .) "off" }}{{ $ports = merge $ports (dict "redis-tls" 6479 "standalone-tls" 6480) }}{{ end }}
{{- eq .Values.mode "standalone" | ternary (pick $ports "redis" "redis-tls") $ports | toJson }}
{{- end }}

{{/* Refuses values that would have no effect. */}}
{{- define "holdfast.checkValues" -}}
{{- if and (or .Values.tls.mode .Values.tls.requireClientCertificates) (not .Values.tls.existingSecret) }}
{{- fail "TLS needs a certificate in tls.existingSecret. To run without TLS, add --set tls.mode=,tls.requireClientCertificates=false" }}
{{- end }}
{{- if and .Values.backup.logInterval (not (include "holdfast.backupDestination" .)) }}
{{- fail "backup.logInterval needs a place for the log. Set backup.url, backup.size or backup.existingClaim." }}
{{- end }}
{{- end }}

{{/* Refuses a change of mode, which would remove pods without a drain. The service's ports show the installed mode. */}}
{{- define "holdfast.checkMode" -}}
{{- with (lookup "v1" "Service" .Release.Namespace (include "holdfast.name" .)).spec }}
{{- $installed := "standalone" }}
{{- range .ports }}
{{- if hasPrefix "standalone" (toString .targetPort) }}{{ $installed = eq .name .targetPort | ternary "cluster" "failover" }}{{ end }}
{{- end }}
{{- if ne $installed $.Values.mode }}
{{- fail (printf "The mode cannot change from %s to %s. To keep the installed values, add --reuse-values. For another mode, install a release with another name." $installed $.Values.mode) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Refuses an upgrade whose pods could not start, or could not talk to those that are running. */}}
{{- define "holdfast.checkRollout" -}}
{{- $wanted := include "holdfast.tls" . }}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items }}
{{- $running := dig "annotations" "holdfast/tls" $wanted .metadata }}
{{- if and (eq (dig "labels" "app.kubernetes.io/instance" "" .metadata) $.Release.Name) (ne $running $wanted) }}
{{- if and (ne $.Values.mode "standalone") (not (has "optional" (list $running $wanted))) }}
{{- fail (printf "TLS is %s on %s, which cannot talk to a pod where it is %s. First upgrade with tls.mode=optional, and wait until every pod has restarted." $running .metadata.name $wanted) }}
{{- end }}
{{- end }}
{{- end }}
{{- /* Every namespace has this ConfigMap, unless the chart is only rendered. A parent chart may create the secret at its installation. */}}
{{- if and (ne $wanted "off") (or .Chart.IsRoot .Release.IsUpgrade) (lookup "v1" "ConfigMap" .Release.Namespace "kube-root-ca.crt") }}
{{- $files := (lookup "v1" "Secret" .Release.Namespace .Values.tls.existingSecret).data | default dict }}
{{- if ne (pick $files "tls.crt" "tls.key" "ca.crt" | len) 3 }}
{{- fail (printf "First create the secret %s with the keys tls.crt, tls.key and ca.crt." .Values.tls.existingSecret) }}
{{- end }}
{{- end }}
{{- end }}

{{- define "holdfast.image" -}}
{{ required "Set image.repository to your copy of the image." .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{- define "holdfast.containerSecurity" -}}
{ allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
{{- end }}

{{/* The user exists from the installation, because a cluster stores its users. An ACL file replaces it. */}}
{{- define "holdfast.hasMetricsUser" -}}
{{ if and (or (not .Values.auth.existingSecret) .Values.serviceMonitor.enabled) (not (regexMatch "(?m)^ *aclfile " .Values.config)) }}true{{ end }}
{{- end }}

{{- define "holdfast.backupClaim" -}}
{{- with .Values.backup }}
{{- if gt (list .url .size .existingClaim | compact | len) 1 }}
{{- fail "Set only one of backup.url, backup.size and backup.existingClaim." }}
{{- end }}
{{- if .size }}{{ include "holdfast.name" $ }}-backups{{ else }}{{ .existingClaim }}{{ end }}
{{- end }}
{{- end }}

{{- define "holdfast.backupDestination" -}}
{{ if include "holdfast.backupClaim" . }}/backups{{ else }}{{ .Values.backup.url }}{{ end }}
{{- end }}

{{- define "holdfast.readsNodeLabel" -}}
{{ if and (ne .Values.mode "standalone") .Values.zones.nodeLabel }}true{{ end }}
{{- end }}

{{- define "holdfast.selector" -}}
app.kubernetes.io/name: holdfast
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{/* The name differs, so that the services and the disruption budget do not select the hook's pod. */}}
{{- define "holdfast.resizeSelector" -}}
app.kubernetes.io/name: holdfast-resize
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "holdfast.hookPod" -}}
restartPolicy: Never
automountServiceAccountToken: false
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
securityContext: { runAsNonRoot: true, runAsUser: 999, runAsGroup: 999, seccompProfile: { type: RuntimeDefault } }
{{- end }}

{{- define "holdfast.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "holdfast.selector" . | nindent 2 }}
  app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
  app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "holdfast.primaries" -}}
{{ eq .Values.mode "cluster" | ternary .Values.cluster.primaries 1 }}
{{- end }}

{{- define "holdfast.replicasPerPrimary" -}}
{{- if eq .Values.mode "cluster" }}{{ .Values.cluster.replicasPerPrimary }}
{{- else if eq .Values.mode "failover" }}{{ .Values.failover.witness | ternary 1 2 }}
{{- else }}0{{ end }}
{{- end }}

{{/* The number of pods that the shards need. */}}
{{- define "holdfast.dataPods" -}}
{{ mul (include "holdfast.primaries" .) (add1 (include "holdfast.replicasPerPrimary" .)) }}
{{- end }}

{{- define "holdfast.pods" -}}
{{ add (include "holdfast.dataPods" .) (eq .Values.mode "cluster" | ternary .Values.cluster.spares 0) }}
{{- end }}

{{- define "holdfast.size" -}}
{{ include "holdfast.primaries" . }} {{ include "holdfast.replicasPerPrimary" . }} {{ include "holdfast.pods" . }}
{{- end }}

{{/* Takes the memory limit. The other 40 % are for snapshots, buffers, scripts and queries. */}}
{{- define "holdfast.maxmemory" -}}
{{- if not (regexMatch "^[0-9]+[MG]i?$" (toString .)) }}
{{- fail "Write resources.limits.memory as a whole number with Mi, Gi, M or G, for example 1536Mi." }}
{{- end }}
{{- $unit := get (dict "M" 1000000 "G" 1000000000 "Mi" 1048576 "Gi" 1073741824) (regexFind "[MG]i?" .) }}
{{- div (mul (regexFind "[0-9]+" . | atoi) $unit 6) 10 }}
{{- end }}

{{- define "holdfast.config" -}}
dir /data
appendonly yes
{{- with dig "limits" "memory" "" (.Values.resources | default dict) }}
maxmemory {{ include "holdfast.maxmemory" . }}
{{- end }}
{{- if .Values.coldValues.compression }}
value-compression yes
{{- end }}
{{- if .Values.coldValues.disk }}
tier-dir /data/tier
{{- if .Values.coldValues.durable }}
tier-durable yes
{{- end }}
{{- end }}
{{- with include "holdfast.backupDestination" . }}
backup-destination {{ quote . }}
backup-interval {{ int $.Values.backup.interval }}
backup-keep {{ int $.Values.backup.keep }}
backup-log-interval {{ int $.Values.backup.logInterval }}
{{- end }}
{{- if include "holdfast.readsNodeLabel" . }}
include /etc/holdfast/zone/zone.conf
{{- end }}
admin-port 9121
admin-bind * -::*
{{- $pods := printf "*.%s-pods" (include "holdfast.name" .) }}
admin-hosts {{ $pods }} {{ $pods }}.{{ .Release.Namespace }}.svc {{ $pods }}.{{ .Release.Namespace }}.svc.cluster.local
{{- if .Values.tls.existingSecret }}
tls-port 6479
tls-cert-file /etc/holdfast/tls/tls.crt
tls-key-file /etc/holdfast/tls/tls.key
tls-ca-cert-file /etc/holdfast/tls/ca.crt
tls-auth-clients {{ .Values.tls.requireClientCertificates | ternary "yes" "no" }}
tls-auto-reload-interval 60
{{- end }}
{{- if eq (include "holdfast.tls" .) "required" }}
port 0
tls-replication yes
tls-cluster yes
admin-tls yes
{{- end }}
{{- if ne .Values.mode "standalone" }}
cluster-enabled yes
cluster-port 16379
include /etc/holdfast/config/shape.conf
cluster-rejoin-on-restart yes
shutdown-on-sigterm failover
{{- /* A rollout may stop a primary whose replica lacks its writes. The volume outlives the pod, so the shard waits for it. */}}
cluster-primary-wait-time 300000
{{- range $name, $port := pick (include "holdfast.clientPorts" . | fromJson) "standalone" "standalone-tls" }}
{{ $name }}-port {{ $port }}
{{- end }}
{{- end }}
{{ .Values.config }}
{{- end }}

{{/* These lines are not in the checksum of the configuration, so that a change of size restarts no pod. */}}
{{- define "holdfast.shape" -}}
{{- $name := include "holdfast.name" . }}
{{- $seeds := list }}
{{- range until (include "holdfast.dataPods" . | int) }}
{{- $seeds = append $seeds (printf "%s-%d.%s-pods:6379" $name . $name) }}
{{- end }}
{{- if include "holdfast.hasWitness" . }}
{{- $seeds = append $seeds (printf "%s-0.%s-pods:6379" (include "holdfast.witness" .) $name) }}
{{- end -}}
cluster-seeds {{ join "," $seeds }}
cluster-initial-primaries {{ include "holdfast.primaries" . }}
cluster-replicas-per-primary {{ include "holdfast.replicasPerPrimary" . }}
cluster-shards {{ include "holdfast.primaries" . }}
{{- end }}
