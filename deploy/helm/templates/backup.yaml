{{- $own := .Values.backup }}
{{- $kind := dict "top" $ "own" $own "component" "backup" }}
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
      {{- include "ringleader.metadata" (dict "top" $ "own" $own "component" "backup" "of" "pod") | nindent 6 }}
    spec:
      {{- include "ringleader.pod" $kind | nindent 6 }}
      containers:
        - name: backup
          {{- include "ringleader.container" $kind | nindent 10 }}
          args:
            - backup
            - --follow
            - {{ ternary .target (printf "/volume/%s" .target | clean) (empty .claim) | quote }}
            - --keep={{ .keep }}
            {{- with .readBackEvery }}
            - --read-back-every={{ . }}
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
            {{- if $userSecret }}
            # As variables, so that they also count for `kubectl exec`.
            - { name: DHT_IDENTITY_DIR, value: /user }
            {{- end }}
            - name: DHT_LEADERS
              value: {{ include "ringleader.leaders" $ }}
            {{- include "ringleader.extra" (dict "top" $ "own" $own "key" "extraEnv") | indent 12 }}
          resources:
            {{- toYaml .resources | nindent 12 }}
          volumeMounts:
            {{- if include "ringleader.needsTmp" $kind }}
            - { name: ringleader-tmp, mountPath: /tmp }
            {{- end }}
            - { name: user, mountPath: /user, readOnly: true }
            {{- if .keySecret }}
            - { name: key, mountPath: /key, readOnly: true }
            {{- end }}
            {{- if .claim }}
            - { name: volume, mountPath: /volume }
            {{- end }}
            {{- include "ringleader.extra" (dict "top" $ "own" $own "key" "extraVolumeMounts") | indent 12 }}
      volumes:
        - { name: ringleader-tmp, emptyDir: {} }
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
