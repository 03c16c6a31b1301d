{{- with .Values.serviceAccount }}{{ if .create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "ringleader.serviceAccount" $ | quote }}
  {{- with .annotations }}
  annotations: {{ toJson . }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}{{ end }}
