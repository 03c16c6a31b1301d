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
{{- $tag := dig "tag" "" $image -}}
{{- /* Helm reads the numbers of a file, and those that it reuses, as floats. From 2^53 on, they may have lost digits. */ -}}
{{- if kindIs "float64" $tag -}}
{{- if ge $tag 9007199254740992.0 -}}
{{- fail "image.tag is a number with too many digits for Helm; put it in quotes, or use --set-string" -}}
{{- end -}}
{{- $tag = int64 $tag -}}
{{- end -}}
{{ $image.repository }}:{{ toString $tag | default .Chart.AppVersion }}
{{- end -}}
{{- end -}}

{{/*
Not empty if a running front keeps its successor off its machine, and no other machine is known to take the successor. A front that was
one of several does that. Helm may not be allowed to list machines, so this looks for a pod that runs elsewhere under the same rules.
*/}}
{{- define "ringleader.frontIsInTheWay" -}}
{{- $fronts := list -}}
{{- $machinesByRules := dict -}}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items -}}
{{- if .spec.nodeName -}}
{{- $rules := list .spec.nodeSelector .spec.tolerations (dig "affinity" "nodeAffinity" dict .spec) | toJson -}}
{{- $_ := set $machinesByRules $rules (append (get $machinesByRules $rules | default list) .spec.nodeName | uniq) -}}
{{- $labels := .metadata.labels | default dict -}}
{{- $isFront := and (eq (get $labels "app.kubernetes.io/name") "ringleader") (eq (get $labels "app.kubernetes.io/component") "etcd") -}}
{{- if and $isFront (not (hasKey $labels "ringleader/shares-machine")) (not .metadata.deletionTimestamp) -}}
{{- $fronts = append $fronts $rules -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range $fronts }}{{ if eq (get $machinesByRules . | len) 1 }}true{{ end }}{{ end -}}
{{- end -}}

{{/* Not empty if the chart's controller replaces the servers' pods. */}}
{{- define "ringleader.rolls" -}}
{{ if dig "rollout" true (.Values.jobs | default dict) }}true{{ end }}
{{- end -}}

{{- define "ringleader.updateStrategy" -}}
{{- if include "ringleader.rolls" . -}}
# The controller ringleader-roll replaces the pods.
updateStrategy: { type: OnDelete, rollingUpdate: null }
{{- else -}}
updateStrategy: { type: RollingUpdate }
{{- end -}}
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

{{/* The helpers below get "top", the chart's context, "own", the values of one kind of pod, and "component", its label. */}}

{{/* The map that "key" names, as JSON: the entries of "base", then those for all pods, then those for this kind. */}}
{{- define "ringleader.merged" -}}
{{ mergeOverwrite (dict) (.base | default dict) (get .top.Values .key | default dict) (get .own .key | default dict) | toJson }}
{{- end -}}

{{/* The labels and annotations of a pod or a service, as "of" says. "labels" and "annotations" have the chart's own. */}}
{{- define "ringleader.metadata" -}}
labels:
  app.kubernetes.io/name: ringleader
  app.kubernetes.io/component: {{ .component }}
  {{- range $name, $value := include "ringleader.merged" (dict "top" .top "own" .own "key" (print .of "Labels") "base" .labels) | fromJson }}
  {{- if has $name (list "app.kubernetes.io/name" "app.kubernetes.io/component") }}
  {{- fail (printf "%sLabels must not have %s, because the chart finds its pods by that" $.of $name) }}
  {{- end }}
  {{ quote $name }}: {{ quote $value }}
  {{- end }}
{{- with include "ringleader.merged" (dict "top" .top "own" .own "key" (print .of "Annotations") "base" .annotations) | fromJson }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/*
With "isExclusive", two pods of this kind never share a machine, whatever the user's affinity says. With "isOnly" too, the pod avoids only
those without the label ringleader/shares-machine. Their own rule keeps it away anyway. But when such a pod ends, the scheduler of
Kubernetes 1.34 retries a waiting pod at once only if the waiting pod's rule matches, and otherwise after minutes.
*/}}
{{- define "ringleader.affinity" -}}
{{- $affinity := .own.affinity | default .top.Values.affinity | default dict | deepCopy -}}
{{- if .isExclusive -}}
{{- $key := "requiredDuringSchedulingIgnoredDuringExecution" -}}
{{- $labels := dict "app.kubernetes.io/name" "ringleader" "app.kubernetes.io/component" .component -}}
{{- $selector := dict "matchLabels" $labels -}}
{{- if .isOnly -}}
{{- $_ := set $selector "matchExpressions" (list (dict "key" "ringleader/shares-machine" "operator" "DoesNotExist")) -}}
{{- end -}}
{{- $term := dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector -}}
{{- $rules := $affinity.podAntiAffinity | default dict -}}
{{- $_ := set $affinity "podAntiAffinity" (set $rules $key (prepend (get $rules $key | default list) $term)) -}}
{{- end -}}
{{- with $affinity }}
affinity:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* OpenShift refuses a pod that chooses its own user. */}}
{{- define "ringleader.podSecurity" -}}
securityContext:
  {{- with .own.podSecurityContext | default .top.Values.podSecurityContext }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  runAsNonRoot: true
  {{- if not (.top.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  {{- end }}
  {{- if has .component (list "viewleader" "storaged") }}
  fsGroupChangePolicy: OnRootMismatch
  {{- end }}
  seccompProfile: { type: RuntimeDefault }
  {{- end }}
{{- end -}}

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
{{- with .own.priorityClassName | default $values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
{{- include "ringleader.affinity" . }}
{{ include "ringleader.podSecurity" . }}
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
image: {{ .own.image | default (include "ringleader.image" .top) | quote }}
{{- with .top.Values.imagePullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
securityContext:
  {{- with .own.securityContext | default .top.Values.securityContext }}
  {{- toYaml . | nindent 2 }}
  {{- else }}
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
  {{- end }}
{{- end -}}

{{/* Items of the list that "key" names: those for all pods, and then those for this kind. */}}
{{- define "ringleader.extra" -}}
{{- range concat (get .top.Values .key | default list) (get .own .key | default list) }}
- {{ toJson . }}
{{- end }}
{{- end -}}

{{/* The template of a pod that runs `dhtctl kubernetes ACTION` with a service account. */}}
{{- define "ringleader.job" -}}
{{- $isController := eq .action "control" -}}
{{- $kind := dict "top" .top "own" (.top.Values.jobs | default dict) "component" .action -}}
template:
  metadata:
    {{- include "ringleader.metadata" (set $kind "of" "pod") | nindent 4 }}
  spec:
    serviceAccountName: {{ .account }}
    restartPolicy: {{ ternary "Always" "OnFailure" $isController }}
    enableServiceLinks: false
    {{- include "ringleader.placement" $kind | indent 4 }}
    containers:
      - name: {{ .action }}
        {{- include "ringleader.container" $kind | nindent 8 }}
        args: [kubernetes, {{ .action }}]
        resources:
          requests: { cpu: 10m, memory: 64Mi }
          limits: { memory: 128Mi }
        volumeMounts: [{ name: scratch, mountPath: /identity }]
    volumes: [{ name: scratch, emptyDir: { medium: Memory } }]
{{- end -}}

{{/* Not empty unless the user mounts a /tmp. A restore keeps there what doesn't fit into memory. */}}
{{- define "ringleader.needsTmp" -}}
{{ if not (include "ringleader.extra" (set . "key" "extraVolumeMounts") | regexMatch "\"mountPath\":\"/tmp/?\"") }}true{{ end }}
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
