{{- $name := include "holdfast.name" . }}
{{- if include "holdfast.passwordHooks" . }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-password
  {{- include "holdfast.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: {{ include "holdfast.passwordHooks" . }}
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
            - { name: INSTALLED_PASSWORD, valueFrom: { secretKeyRef: { name: {{ $name }}, key: password, optional: true } } }
            - { name: HOLDFAST_TLS, value: {{ include "holdfast.tls" . | quote }} }
          resources: { requests: { cpu: 10m, memory: 128Mi }, limits: { memory: 128Mi } }
          securityContext: {{ include "holdfast.containerSecurity" . }}
      {{- with .Values.tls.existingSecret }}
          volumeMounts: [{ name: tls, mountPath: /etc/holdfast/tls, readOnly: true }]
      volumes: [{ name: tls, secret: { secretName: {{ . }}, optional: true } }]
      {{- end }}
{{- end }}
