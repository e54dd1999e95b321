{{- $name := include "holdfast.name" . }}
{{- if and (ne .Values.mode "standalone") .Values.auth.password (not .Values.auth.existingSecret) }}
{{- $old := dig "data" "password" "" (lookup "v1" "Secret" .Release.Namespace $name) }}
{{- if and $old (ne $old (b64enc .Values.auth.password)) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-password
  {{- include "holdfast.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "-2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
data:
  password: {{ b64enc .Values.auth.password | quote }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-password
  {{- include "holdfast.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      labels:
        {{- include "holdfast.resizeSelector" . | nindent 8 }}
    spec:
      {{- include "holdfast.hookPod" . | nindent 6 }}
      containers:
        - name: check-password
          image: {{ include "holdfast.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [sh, -c, {{ .Files.Get "scripts/check-password" | toJson }}, check-password]
          args: {{ list $name .Release.Namespace | toJson }}
          env:
            - { name: REDISCLI_AUTH, valueFrom: { secretKeyRef: { name: {{ $name }}-password, key: password } } }
            - { name: HOLDFAST_TLS, value: {{ include "holdfast.tls" . | quote }} }
          resources: { requests: { cpu: 10m, memory: 128Mi }, limits: { memory: 128Mi } }
          securityContext: {{ include "holdfast.containerSecurity" . }}
      {{- with .Values.tls.existingSecret }}
          volumeMounts: [{ name: tls, mountPath: /etc/holdfast/tls, readOnly: true }]
      volumes: [{ name: tls, secret: { secretName: {{ . }} } }]
      {{- end }}
{{- end }}
{{- end }}
