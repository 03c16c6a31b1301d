{{- with .Values.backup }}{{ if .target }}
{{- if eq (hasPrefix "s3://" .target) (not (empty .claim)) }}
{{- fail "backup.target must be s3://BUCKET/PREFIX, or a directory on the volume of backup.claim" }}
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ringleader-backup
  labels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: backup }
spec:
  replicas: {{ .replicas }}
  # A volume may serve only one machine at a time.
  strategy: { type: {{ if .claim }}Recreate{{ else }}RollingUpdate{{ end }} }
  selector:
    matchLabels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: backup }
  template:
    metadata:
      labels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: backup }
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: backup
          image: {{ $.Values.image | quote }}
          args:
            - backup
            - --follow
            - {{ ternary .target (printf "/volume/%s" .target | clean) (empty .claim) | quote }}
            - --keep={{ .keep }}
            {{- if $.Values.identity.user }}
            - --identity-dir=/user
            {{- end }}
            {{- if .keySecret }}
            - --key-file=/key/key
            {{- end }}
          {{- with .envSecret }}
          envFrom:
            - secretRef: { name: {{ . | quote }} }
          {{- end }}
          env:
            - { name: POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - name: DHT_LEADERS
              value: {{ include "ringleader.leaders" $ }}
          resources:
            {{- toYaml .resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: user, mountPath: /user, readOnly: true }
            {{- if .keySecret }}
            - { name: key, mountPath: /key, readOnly: true }
            {{- end }}
            {{- if .claim }}
            - { name: volume, mountPath: /volume }
            {{- end }}
      volumes:
        - name: user
          secret: { secretName: ringleader-user, optional: {{ empty $.Values.identity.user }}, defaultMode: 0440 }
        {{- with .keySecret }}
        - name: key
          secret: { secretName: {{ . | quote }}, defaultMode: 0440 }
        {{- end }}
        {{- with .claim }}
        - name: volume
          persistentVolumeClaim: { claimName: {{ . | quote }} }
        {{- end }}
{{- end }}{{ end }}
