{{- include "holdfast.checkMode" . }}
{{- include "holdfast.checkValues" . }}
{{- include "holdfast.checkRollout" . }}
{{- $cluster := ne .Values.mode "standalone" }}
{{- range $component := include "holdfast.hasWitness" . | empty | ternary (list "data") (list "data" "witness") }}
{{- $witness := eq $component "witness" }}
{{- with $ }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include ($witness | ternary "holdfast.witness" "holdfast.name") . }}
  {{- include "holdfast.metadata" . | nindent 2 }}
spec:
  serviceName: {{ include "holdfast.name" . }}-pods
  {{- if $witness }}
  replicas: 1
  # An upgrade would otherwise restart the witness together with a pod that has data, which leaves no majority.
  updateStrategy: { type: OnDelete }
  {{- else if $cluster }}
  replicas: {{ include "holdfast.pods" . }}
  # A restarted replica must stay in sync for this long before the next pod is stopped.
  minReadySeconds: 10
  {{- else }}
  replicas: 1
  {{- end }}
  # No cluster node is ready until a majority is running.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "holdfast.selector" . | nindent 6 }}
      app.kubernetes.io/component: {{ $component }}
  template:
    metadata:
      labels:
        {{- include "holdfast.selector" . | nindent 8 }}
        app.kubernetes.io/component: {{ $component }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        kubectl.kubernetes.io/default-container: holdfast
        holdfast/tls: {{ include "holdfast.tls" . | quote }}
        checksum/config: {{ include "holdfast.config" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ include "holdfast.name" . }}
      automountServiceAccountToken: false
      priorityClassName: {{ quote .Values.priorityClassName }}
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      affinity:
        {{- if .Values.affinity }}
        {{- toYaml .Values.affinity | nindent 8 }}
        {{- else }}
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "holdfast.selector" . | nindent 20 }}
        {{- end }}
      {{- $selector := dict "labelSelector" (dict "matchLabels" (include "holdfast.selector" . | fromYaml)) }}
      topologySpreadConstraints:
        {{- range .Values.topologySpreadConstraints }}
        - {{ toJson (hasKey . "labelSelector" | ternary . (merge (dict) . $selector)) }}
        {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      {{- $resources := $witness | ternary .Values.failover.witnessResources .Values.resources }}
      {{- if include "holdfast.readsNodeLabel" . }}
      initContainers:
        - name: read-zone
          image: {{ include "holdfast.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [sh, /etc/holdfast/config/read-zone, {{ quote .Values.zones.nodeLabel }}]
          env:
            - { name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
          resources: {{ toJson $resources }}
          securityContext: {{ include "holdfast.containerSecurity" . }}
          volumeMounts:
            - { name: config, mountPath: /etc/holdfast/config, readOnly: true }
            - { name: zone, mountPath: /etc/holdfast/zone }
            - { name: api, mountPath: /etc/holdfast/api, readOnly: true }
      {{- end }}
      containers:
        - name: holdfast
          image: {{ include "holdfast.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [holdfast, /etc/holdfast/config/holdfast.conf]
          args:
            {{- if $cluster }}
            # By this name, the cluster recognizes a pod that has lost its volume.
            - --cluster-announce-hostname
            - $(POD_NAME).{{ include "holdfast.name" . }}-pods.{{ .Release.Namespace }}.svc
            - --cluster-announce-human-nodename
            - $(POD_NAME)
            - --cluster-host-id
            - $(NODE_NAME)
            {{- if not .Values.zones.nodeLabel }}
            - --availability-zone
            - $(ZONE)
            {{- end }}
            {{- end }}
            {{- if $witness }}
            - --cluster-voting
            - witness
            {{- end }}
            {{- if include "holdfast.hasMetricsUser" . }}
            - --user
            - metrics
            - "on"
            - ">$(METRICS_PASSWORD)"
            - +info
            {{- end }}
          env:
            - { name: HOLDFAST_PASSWORD_FILE, value: /etc/holdfast/secret/password }
            - { name: HOLDFAST_TLS, value: {{ include "holdfast.tls" . | quote }} }
            {{- if $cluster }}
            - { name: HOLDFAST_BUS_SECRET_FILE, value: /etc/holdfast/secret/bus-secret }
            - { name: NODE_NAME, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: ZONE, valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } } }
            {{- end }}
            {{- if include "holdfast.hasMetricsUser" . }}
            - name: METRICS_PASSWORD
              valueFrom: { secretKeyRef: { name: {{ include "holdfast.secret" . }}, key: metrics-password } }
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          envFrom:
            {{- with .Values.backup.existingSecret }}
            - secretRef: { name: {{ quote . }} }
            {{- end }}
            {{- range .Values.extraEnvFrom }}
            - {{ toJson . }}
            {{- end }}
          ports:
            {{- range $name, $port := include "holdfast.clientPorts" . | fromJson }}
            - { name: {{ $name }}, containerPort: {{ $port }} }
            {{- end }}
            - { name: admin, containerPort: 9121 }
            {{- if $cluster }}
            - { name: bus, containerPort: 16379 }
            {{- end }}
          # This probe passes while the data is loading and while the disk is full. It tolerates five minutes of silence.
          livenessProbe:
            exec:
              command: [holdfast, healthcheck, --live]
            periodSeconds: 15
            timeoutSeconds: 5
            failureThreshold: 20
          # Unlike /readyz/standalone, this probe also makes a rolling update wait until a replica is in sync.
          readinessProbe:
            httpGet:
              path: /readyz
              port: admin
              scheme: {{ eq (include "holdfast.tls" .) "required" | ternary "HTTPS" "HTTP" }}
            periodSeconds: 3
            timeoutSeconds: 3
          resources: {{ toJson $resources }}
          securityContext: {{ include "holdfast.containerSecurity" . }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: config, mountPath: /etc/holdfast/config, readOnly: true }
            - { name: secret, mountPath: /etc/holdfast/secret, readOnly: true }
            {{- if .Values.tls.existingSecret }}
            - { name: tls, mountPath: /etc/holdfast/tls, readOnly: true }
            {{- end }}
            {{- if include "holdfast.backupClaim" . }}
            - { name: backups, mountPath: /backups }
            {{- end }}
            {{- if include "holdfast.readsNodeLabel" . }}
            - { name: zone, mountPath: /etc/holdfast/zone, readOnly: true }
            {{- end }}
            {{- range .Values.extraVolumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ include "holdfast.name" . }}
        - name: secret
          secret:
            secretName: {{ include "holdfast.secret" . }}
        {{- with .Values.tls.existingSecret }}
        - name: tls
          secret:
            secretName: {{ . }}
        {{- end }}
        {{- with include "holdfast.backupClaim" . }}
        - name: backups
          persistentVolumeClaim:
            claimName: {{ . }}
        {{- end }}
        {{- if include "holdfast.readsNodeLabel" . }}
        - name: zone
          emptyDir: {}
        # Only the init container gets the token.
        - name: api
          projected:
            sources:
              - serviceAccountToken: { path: token, expirationSeconds: 600 }
              - configMap: { name: kube-root-ca.crt }
        {{- end }}
        {{- range .Values.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $witness | ternary .Values.failover.witnessStorageSize .Values.persistence.size }}
{{- end }}
{{- end }}
