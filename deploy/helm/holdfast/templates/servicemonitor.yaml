{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "holdfast.name" . }}
  {{- include "holdfast.metadata" . | nindent 2 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # The headless service lists all pods, also those that are not ready.
  selector:
    matchLabels:
      {{- include "holdfast.selector" . | nindent 6 }}
      app.kubernetes.io/component: pods
  endpoints:
    - port: admin
      interval: {{ .Values.serviceMonitor.interval }}
      basicAuth:
        username: { name: {{ include "holdfast.secret" . }}, key: metrics-user }
        password: { name: {{ include "holdfast.secret" . }}, key: metrics-password }
      {{- if eq (include "holdfast.tls" .) "required" }}
      {{- if not .Values.serviceMonitor.tlsConfig }}
      {{- fail "With TLS, set serviceMonitor.tlsConfig, so that Prometheus can verify the certificate." }}
      {{- end }}
      scheme: https
      tlsConfig: {{ toJson .Values.serviceMonitor.tlsConfig }}
      {{- end }}
{{- end }}
