{{- if not .Values.auth.existingSecret }}
{{- $old := (lookup "v1" "Secret" .Release.Namespace (include "holdfast.name" .)).data | default dict }}
{{- $password := coalesce (b64enc .Values.auth.password) (get $old "password") (randAlphaNum 32 | b64enc) }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "holdfast.name" . }}
  {{- include "holdfast.metadata" . | nindent 2 }}
  annotations:
    # The volumes outlive the release, and a cluster stores its users on them.
    helm.sh/resource-policy: keep
data:
  password: {{ quote $password }}
  bus-secret: {{ get $old "bus-secret" | default (randAlphaNum 32 | b64enc) | quote }}
  metrics-user: {{ b64enc "metrics" | quote }}
  metrics-password: {{ get $old "metrics-password" | default (randAlphaNum 32 | b64enc) | quote }}
{{- if include "holdfast.passwordHooks" . }}
---
# This revision's password, for the hook in check-password.yaml.
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "holdfast.name" . }}-password
  {{- include "holdfast.metadata" . | nindent 2 }}
  annotations:
    helm.sh/hook: {{ include "holdfast.passwordHooks" . }}
    helm.sh/hook-weight: "-2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
data:
  password: {{ quote $password }}
{{- end }}
{{- end }}
