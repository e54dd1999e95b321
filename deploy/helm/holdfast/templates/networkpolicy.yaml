{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "holdfast.name" . }}
  {{- include "holdfast.metadata" . | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "holdfast.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # Only the pods of this release reach the cluster bus.
    - from:
        - podSelector:
            matchLabels:
              {{- include "holdfast.selector" . | nindent 14 }}
    {{- if eq .Values.mode "cluster" }}
    - ports: [{ port: redis }, { port: redis-tls }]
      from:
        - podSelector:
            matchLabels:
              {{- include "holdfast.resizeSelector" . | nindent 14 }}
    {{- end }}
    {{- $rules := dict "admin" .Values.networkPolicy.monitoring }}
    {{- range $name, $port := include "holdfast.clientPorts" . | fromJson }}
    {{- $_ := set $rules $name $.Values.networkPolicy.clients }}
    {{- end }}
    {{- range $port, $peers := $rules }}
    {{- /* A rule with an empty `from` would admit everything. */}}
    {{- if $peers }}
    - ports: [{ port: {{ $port }} }]
      from: {{ toJson $peers }}
    {{- end }}
    {{- end }}
{{- end }}
