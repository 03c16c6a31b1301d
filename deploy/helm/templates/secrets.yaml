{{- if not (has (int .Values.viewleaders.replicas) (list 1 3 5)) }}
{{- fail "viewleaders.replicas must be 1, 3 or 5" }}
{{- end }}
{{- if and .Values.founding (lt (int .Values.storage.replicas) (int .Values.replication)) }}
{{- fail "storage.replicas must be at least replication" }}
{{- end }}
{{- with .Values.identity }}
{{- if and (or .authority .host .user) (not (and .host .user (or .authority (not $.Values.founding)))) }}
{{- fail "give all of identity.authority, identity.host and identity.user; see the chart's README.md" }}
{{- end }}
{{- $secrets := dict }}
{{- if .host }}
{{- $_ := set $secrets "ringleader-host" (dict "host.json" .host) }}
{{- $_ := set $secrets "ringleader-user" (dict "user.json" .user) }}
{{- end }}
{{- if and .authority $.Values.founding }}
{{- $_ := set $secrets "ringleader-authority" (dict "authority.json" .authority "host.json" .host) }}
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
