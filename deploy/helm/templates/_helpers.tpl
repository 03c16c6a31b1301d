{{/* After `helm upgrade --reuse-values` from an earlier chart, newer values are missing. So each of those has its default here, too. */}}

{{/* Kubernetes fills in POD_NAMESPACE, so the plain manifests work in any namespace. */}}
{{- define "ringleader.leaders" -}}
{{- range $number := until (int .Values.viewleaders.replicas) -}}
{{- if $number }},{{ end }}viewleader-{{ $number }}.viewleader.$(POD_NAMESPACE).svc:39000
{{- end -}}
{{- end -}}

{{/* The address that stands for all of a pod's addresses. */}}
{{- define "ringleader.anyHost" -}}
{{ if .Values.ipv6 }}[::]{{ else }}0.0.0.0{{ end }}
{{- end -}}

{{- define "ringleader.image" -}}
{{- $image := .Values.image | default "ringleader" -}}
{{- if kindIs "string" $image -}}
{{ $image }}
{{- else -}}
{{ $image.repository }}:{{ $image.tag | default .Chart.AppVersion }}
{{- end -}}
{{- end -}}

{{/* Not empty if a job replaces the servers' pods. */}}
{{- define "ringleader.rolls" -}}
{{ if dig "rollout" true (.Values.jobs | default dict) }}true{{ end }}
{{- end -}}

{{/* The secret with the certificate of a host, if there is one. */}}
{{- define "ringleader.hostSecret" -}}
{{ if .Values.identity.generate }}ringleader-identity{{ else if .Values.identity.host }}ringleader-host{{ end }}
{{- end -}}

{{/* The secret with the certificate of the user admin, if there is one. */}}
{{- define "ringleader.userSecret" -}}
{{ if .Values.identity.generate }}ringleader-identity{{ else if .Values.identity.user }}ringleader-user{{ end }}
{{- end -}}

{{/* Where a server finds the certificate of its host once the cluster exists. */}}
{{- define "ringleader.hostIdentity" -}}
{{ if include "ringleader.hostSecret" . }}/host{{ else }}/data/identity{{ end }}
{{- end -}}

{{/* The helpers below get "top", the chart's context, and "own", the values of one kind of pod. */}}

{{- define "ringleader.placement" -}}
{{- $values := .top.Values -}}
{{- with $values.imagePullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ kindIs "string" . | ternary (dict "name" .) . | dig "name" "" | quote }}
  {{- end }}
{{- end }}
{{- with .own.nodeSelector | default $values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .own.tolerations | default $values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end -}}

{{/* Empty for the namespace's default. */}}
{{- define "ringleader.serviceAccount" -}}
{{- with .Values.serviceAccount }}{{ .name | default (ternary "ringleader" "" (not (empty .create))) }}{{ end -}}
{{- end -}}

{{- define "ringleader.pod" -}}
automountServiceAccountToken: false
# Otherwise a service named dht would set DHT_… variables.
enableServiceLinks: false
{{- with include "ringleader.serviceAccount" .top }}
serviceAccountName: {{ . | quote }}
{{- end }}
{{- include "ringleader.placement" . }}
{{- end -}}

{{- define "ringleader.container" -}}
image: {{ include "ringleader.image" .top | quote }}
{{- with .top.Values.imagePullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{- end -}}

{{/* Items of the list that "key" names: those for all pods, and then those for this kind. */}}
{{- define "ringleader.extra" -}}
{{- range concat (get .top.Values .key | default list) (get .own .key | default list) }}
- {{ toJson . }}
{{- end }}
{{- end -}}

{{/* The specification of a job that runs `dhtctl kubernetes ACTION` with a service account. */}}
{{- define "ringleader.job" -}}
{{- $own := .top.Values.jobs | default dict -}}
template:
  metadata:
    labels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: {{ .action }} }
  spec:
    serviceAccountName: {{ .account }}
    restartPolicy: OnFailure
    enableServiceLinks: false
    {{- include "ringleader.placement" (dict "top" .top "own" $own) | indent 4 }}
    securityContext:
      runAsNonRoot: true
      runAsUser: 10001
      runAsGroup: 10001
      fsGroup: 10001
      seccompProfile: { type: RuntimeDefault }
    containers:
      - name: {{ .action }}
        image: {{ $own.image | default (include "ringleader.image" .top) | quote }}
        {{- with .top.Values.imagePullPolicy }}
        imagePullPolicy: {{ . }}
        {{- end }}
        args: [kubernetes, {{ .action }}]
        resources:
          requests: { cpu: 10m, memory: 64Mi }
          limits: { memory: 128Mi }
        securityContext:
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities: { drop: [ALL] }
        volumeMounts: [{ name: scratch, mountPath: /identity }]
    volumes: [{ name: scratch, emptyDir: { medium: Memory } }]
{{- end -}}

{{/* The number of bytes in a size such as 512Mi, 1.5GiB or 1e9. */}}
{{- define "ringleader.bytes" -}}
{{- $text := toString . | lower | replace " " "" | trimSuffix "b" -}}
{{- $unit := regexFind "[kmgtp]i?$" $text -}}
{{- $bytes := trimSuffix $unit $text | float64 -}}
{{- range until (get (dict "k" 1 "m" 2 "g" 3 "t" 4 "p" 5) (trunc 1 $unit) | int) -}}
{{- $bytes = mulf $bytes (hasSuffix "i" $unit | ternary 1024 1000) -}}
{{- end -}}
{{ printf "%.0f" $bytes }}
{{- end -}}
