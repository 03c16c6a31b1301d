{{- /* What the schema can't tell. Helm evaluates this before it changes anything. */}}
{{- if and .Values.founding (lt (int .Values.storage.replicas) (int .Values.replication)) }}
{{- fail "storage.replicas must be at least replication" }}
{{- end }}

{{- with .Values.identity }}
{{- if and .generate (or .authority .host .user) }}
{{- fail "identity.generate creates the identity files, so don't give any" }}
{{- end }}
{{- if and (or .authority .host .user) (not (and .host .user (or .authority (not $.Values.founding)))) }}
{{- fail "give all of identity.authority, identity.host and identity.user; see the chart's README.md" }}
{{- end }}
{{- end }}

{{- /* The secret outlasts `helm uninstall`, and fits only the volumes of its own cluster. */}}
{{- if and .Release.IsInstall .Values.identity.generate .Values.founding (lookup "v1" "Secret" .Release.Namespace "ringleader-identity") }}
{{- $hasVolume := false }}
{{- range $number := until (int .Values.viewleaders.replicas) }}
{{- $claim := lookup "v1" "PersistentVolumeClaim" $.Release.Namespace (printf "data-viewleader-%d" $number) }}
{{- $hasVolume = or $hasVolume (eq (dig "status" "phase" "" $claim) "Bound") }}
{{- end }}
{{- if not (or $hasVolume (lookup "v1" "Secret" .Release.Namespace "ringleader-authority")) }}
{{- fail (printf "the secret ringleader-identity is of a cluster whose volumes are gone; to start over: kubectl delete secret ringleader-identity --namespace %s" .Release.Namespace) }}
{{- end }}
{{- end }}

{{- range $name, $own := dict "viewleader" .Values.viewleaders "storaged" .Values.storage }}
{{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace $name }}
{{- $volume := (first .spec.volumeClaimTemplates).spec.resources.requests.storage }}
{{- if ne (include "ringleader.bytes" $volume) (include "ringleader.bytes" $own.volume) }}
{{- fail (printf "the StatefulSet %s has volumes of %s, and can't be changed in place; see \"Grow the volumes\" in the chart's README.md" $name $volume) }}
{{- end }}
{{- if and $.Values.identity.generate (not (lookup "v1" "Secret" $.Release.Namespace "ringleader-identity")) .status.readyReplicas }}
{{- fail "identity.generate is for a new cluster, and this one has an authority already" }}
{{- end }}
{{- end }}
{{- end }}

{{- range $name := list "storage" "fronts" }}
{{- $own := get $.Values $name }}
{{- $limit := dig "limits" "memory" "" ($own.resources | default dict) }}
{{- if and $limit (gt (include "ringleader.bytes" $own.memory | float64) (include "ringleader.bytes" $limit | float64)) }}
{{- fail (printf "%s.memory is more than %s.resources.limits.memory, so the pods would be killed; give them one and a half times as much" $name $name) }}
{{- end }}
{{- end }}
