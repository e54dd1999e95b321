apiVersion: v1
kind: Service
metadata:
  name: {{ include "holdfast.name" . }}
  {{- include "holdfast.metadata" . | nindent 2 }}
spec:
  selector:
    {{- include "holdfast.selector" . | nindent 4 }}
    app.kubernetes.io/component: data
  ports:
    {{- range $name, $port := include "holdfast.clientPorts" . | fromJson }}
    {{- if ne $.Values.mode "failover" }}
    - { name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }} }
    {{- else if hasPrefix "redis" $name }}
    - { name: {{ $name }}, port: {{ $port }}, targetPort: {{ replace "redis" "standalone" $name }} }
    {{- end }}
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "holdfast.name" . }}-pods
  {{- include "holdfast.metadata" . | nindent 2 }}
    app.kubernetes.io/component: pods
spec:
  clusterIP: None
  # Cluster nodes must find each other before they can become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "holdfast.selector" . | nindent 4 }}
  ports:
    {{- range $name, $port := include "holdfast.clientPorts" . | fromJson }}
    - { name: {{ $name }}, port: {{ $port }}, targetPort: {{ $name }} }
    {{- end }}
    - { name: admin, port: 9121, targetPort: admin }
    {{- if ne .Values.mode "standalone" }}
    - { name: bus, port: 16379, targetPort: bus }
    {{- end }}
