apiVersion: v1
kind: Service
metadata:
  name: {{ include "holdfast.name" . }}
  {{- include "holdfast.metadata" . | nindent 2 }}
spec:
  selector:
    {{- include "holdfast.selector" . | nindent 4 }}
  ports:
    - { name: redis, port: 6379, targetPort: redis }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "holdfast.name" . }}-pods
  {{- include "holdfast.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  # Cluster nodes must find each other before they can become ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "holdfast.selector" . | nindent 4 }}
  ports:
    - { name: redis, port: 6379, targetPort: redis }
    - { name: admin, port: 9121, targetPort: admin }
    {{- if eq .Values.mode "cluster" }}
    - { name: bus, port: 16379, targetPort: bus }
    {{- end }}
