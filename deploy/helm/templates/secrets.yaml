{{- with .Values.identity }}
{{- $secrets := dict }}
{{- if .host }}
{{- $_ := set $secrets "ringleader-host" (dict "host.json" .host) }}
{{- $_ := set $secrets "ringleader-user" (dict "user.json" .user) }}
{{- end }}
{{- if and .authority $.Values.founding }}
{{- $_ := set $secrets "ringleader-authority" (dict "authority.json" .authority "host.json" .host) }}
{{- end }}
{{- if and .generate $.Values.founding }}
---
# A job fills it.
apiVersion: v1
kind: Secret
metadata:
  name: ringleader-authority
{{- end }}
{{- range $name, $files := $secrets }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
data:
  {{- range $file, $content := $files }}
  {{ $file }}: {{ b64enc $content }}
  {{- end }}
{{- end }}
{{- end }}
