{{- if eq .Values.mode "cluster" }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "holdfast.name" . }}-resize
  {{- include "holdfast.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: pre-upgrade,pre-rollback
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
        - name: resize
          image: {{ include "holdfast.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [sh, -c, {{ .Files.Get "scripts/resize" | toJson }}, resize]
          args:
            - {{ include "holdfast.name" . }}
            {{- range include "holdfast.size" . | splitList " " }}
            - {{ quote . }}
            {{- end }}
            - --host={{ include "holdfast.name" . }}
            - --password-file=/etc/holdfast/secret/password
            {{- if eq (include "holdfast.tls" .) "required" }}
            - --port=6479
            - --tls
            - --cacert=/etc/holdfast/tls/ca.crt
            - --cert=/etc/holdfast/tls/tls.crt
            - --key=/etc/holdfast/tls/tls.key
            - --any-server-name
            {{- end }}
          resources: { requests: { cpu: 10m, memory: 128Mi }, limits: { memory: 128Mi } }
          securityContext: {{ include "holdfast.containerSecurity" . }}
          volumeMounts:
            - { name: config, mountPath: /etc/holdfast/config, readOnly: true }
            - { name: secret, mountPath: /etc/holdfast/secret, readOnly: true }
            {{- if .Values.tls.existingSecret }}
            - { name: tls, mountPath: /etc/holdfast/tls, readOnly: true }
            {{- end }}
      volumes:
        - { name: config, configMap: { name: {{ include "holdfast.name" . }}, optional: true } }
        - { name: secret, secret: { secretName: {{ include "holdfast.secret" . }}, optional: true } }
        {{- with .Values.tls.existingSecret }}
        - { name: tls, secret: { secretName: {{ . }}, optional: true } }
        {{- end }}
{{- end }}
