{{- $generates := and .Values.identity.generate .Values.founding }}
{{- $rolls := include "ringleader.rolls" . }}
{{- /* `helm template` always renders an install. Helm itself deletes the secret with the authority when the founding ends. */}}
{{- $endsFounding := and .Release.IsInstall (not .Values.founding) (include "ringleader.hostSecret" .) }}
{{- if or $generates $rolls $endsFounding }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: ringleader-setup
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ringleader-setup
rules:
  {{- if $rolls }}
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: [viewleader, storaged], verbs: [get] }
  - { apiGroups: [""], resources: [pods], verbs: [list, delete] }
  - { apiGroups: [""], resources: [pods/eviction], verbs: [create] }
  {{- end }}
  {{- if $generates }}
  - { apiGroups: [""], resources: [secrets], verbs: [create] }
  - { apiGroups: [""], resources: [secrets], resourceNames: [ringleader-identity], verbs: [get] }
  - { apiGroups: [""], resources: [secrets], resourceNames: [ringleader-authority], verbs: [patch] }
  {{- end }}
  {{- if $endsFounding }}
  - { apiGroups: [""], resources: [secrets], resourceNames: [ringleader-authority], verbs: [delete] }
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ringleader-setup
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: ringleader-setup }
subjects: [{ kind: ServiceAccount, name: ringleader-setup }]
{{- end }}

{{- if $rolls }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ringleader-roll
  labels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: control }
spec:
  selector:
    matchLabels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: control }
  {{- include "ringleader.job" (dict "top" $ "action" "control" "account" "ringleader-setup") | nindent 2 }}
{{- end }}

{{- /* A job can't be changed, so each revision has its own. Helm deletes that of the revision before. */}}
{{- $suffix := printf "%d-%s" .Release.Revision (list .Values .Chart.Version | toJson | sha256sum | trunc 6) }}
{{- range $action, $isWanted := dict "identity" $generates "founded" $endsFounding "roll" $rolls }}
{{- if $isWanted }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: ringleader-{{ $action }}-{{ $suffix }}
  labels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: {{ $action }} }
spec:
  {{- include "ringleader.job" (dict "top" $ "action" $action "account" "ringleader-setup") | nindent 2 }}
{{- end }}
{{- end }}

{{- /* Before the pods' templates change, Kubernetes must stop replacing them. It does that while jobs.rollout is false. */}}
{{- $needsHold := false }}
{{- range $name := list "viewleader" "storaged" }}
{{- $set := lookup "apps/v1" "StatefulSet" $.Release.Namespace $name }}
{{- if and $rolls (eq (dig "spec" "updateStrategy" "type" "" $set) "RollingUpdate") }}
{{- $needsHold = true }}
{{- end }}
{{- end }}
{{- if $needsHold }}
{{- $hook := dict "helm.sh/hook" "pre-upgrade,pre-rollback" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: ringleader-hold
  annotations: {{ toJson $hook }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: ringleader-hold
  annotations: {{ toJson $hook }}
rules:
  - { apiGroups: [apps], resources: [statefulsets], resourceNames: [viewleader, storaged], verbs: [patch] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: ringleader-hold
  annotations: {{ toJson $hook }}
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: ringleader-hold }
subjects: [{ kind: ServiceAccount, name: ringleader-hold }]
---
apiVersion: batch/v1
kind: Job
metadata:
  name: ringleader-hold
  annotations: {{ merge (dict "helm.sh/hook-weight" "1") $hook | toJson }}
spec:
  {{- include "ringleader.job" (dict "top" $ "action" "hold" "account" "ringleader-hold") | nindent 2 }}
{{- end }}
