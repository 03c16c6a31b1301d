{{/* Kubernetes fills in POD_NAMESPACE, so the plain manifests work in any namespace. */}}
{{- define "ringleader.leaders" -}}
{{- range $number := until (int .Values.viewleaders.replicas) -}}
{{- if $number }},{{ end }}viewleader-{{ $number }}.viewleader.$(POD_NAMESPACE).svc:39000
{{- end -}}
{{- end -}}

{{/* Where a server finds the certificate of its host once the cluster exists. */}}
{{- define "ringleader.hostIdentity" -}}
{{ if .Values.identity.host }}/host{{ else }}/data/identity{{ end }}
{{- end -}}
