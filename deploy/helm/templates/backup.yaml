{{- $own := .Values.backup }}
{{- $userSecret := include "ringleader.userSecret" . }}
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
      {{- include "ringleader.pod" (dict "top" $ "own" $own) | nindent 6 }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: backup
          {{- include "ringleader.container" (dict "top" $ "own" $own) | nindent 10 }}
          args:
            - backup
            - --follow
            - {{ ternary .target (printf "/volume/%s" .target | clean) (empty .claim) | quote }}
            - --keep={{ .keep }}
            {{- with .readBackEvery }}
            - --read-back-every={{ . }}
            {{- end }}
            {{- if $userSecret }}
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
            {{- include "ringleader.extra" (dict "top" $ "own" $own "key" "extraEnv") | indent 12 }}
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
            {{- include "ringleader.extra" (dict "top" $ "own" $own "key" "extraVolumeMounts") | indent 12 }}
      volumes:
        {{- include "ringleader.extra" (dict "top" $ "own" $own "key" "extraVolumes") | indent 8 }}
        - name: user
          secret: { secretName: {{ $userSecret | default "ringleader-user" }}, {{ if $.Values.identity.generate }}items: [{ key: user.json, path: user.json }], {{ end }}optional: {{ empty $userSecret }}, defaultMode: 0440 }
        {{- with .keySecret }}
        - name: key
          secret: { secretName: {{ . | quote }}, defaultMode: 0440 }
        {{- end }}
        {{- with .claim }}
        - name: volume
          persistentVolumeClaim: { claimName: {{ . | quote }} }
        {{- end }}
{{- end }}{{ end }}
