{{- $own := .Values.storage }}
{{- /* Two storage nodes on one machine could be the majority of a partition. */}}
{{- $kind := dict "top" $ "own" $own "component" "storaged" "isExclusive" true }}
{{- $anyHost := include "ringleader.anyHost" . }}
{{- $hostSecret := include "ringleader.hostSecret" . }}
apiVersion: v1
kind: Service
metadata:
  name: storaged
  {{- include "ringleader.metadata" (dict "top" $ "own" $own "component" "storaged" "of" "service") | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: storaged }
  ports:
    - { name: tls-grpc, port: 38000 }
    - { name: https, port: 13800 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: storaged
spec:
  # A partition needs a majority of its replicas, so two nodes must never be away at the same time.
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: storaged }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: storaged
  labels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: storaged }
spec:
  serviceName: storaged
  replicas: {{ .Values.storage.replicas }}
  podManagementPolicy: Parallel
  {{- include "ringleader.updateStrategy" . | nindent 2 }}
  # Kubernetes before 1.35 ignores this with Parallel. The readiness probe makes a rollout wait until a node has caught up.
  minReadySeconds: 30
  selector:
    matchLabels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: storaged }
  template:
    metadata:
      {{- $annotations := dict "prometheus.io/scrape" "true" "prometheus.io/scheme" "https" "prometheus.io/port" "13800" }}
      {{- include "ringleader.metadata" (dict "top" $ "own" $own "component" "storaged" "of" "pod" "annotations" $annotations) | nindent 6 }}
    spec:
      {{- include "ringleader.pod" $kind | nindent 6 }}
      terminationGracePeriodSeconds: 60
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: storaged }
      containers:
        - name: storaged
          {{- include "ringleader.container" $kind | nindent 10 }}
          args: [storaged]
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            # Kubernetes 1.35 and later give pods this label. Without it, all nodes are in the same zone.
            - { name: DHT_ZONE, valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } } }
            - { name: DHT_ADVERTISE, value: "$(POD_NAME).storaged.$(POD_NAMESPACE).svc:38000" }
            - { name: DHT_LISTEN, value: "{{ $anyHost }}:38000" }
            - { name: DHT_HTTP, value: "{{ $anyHost }}:13800" }
            - name: DHT_LEADERS
              value: {{ include "ringleader.leaders" . }}
            - { name: DHT_IDENTITY_DIR, value: {{ include "ringleader.hostIdentity" . }} }
            # Only needed by a pod whose volume is empty.
            - { name: DHT_TOKEN, valueFrom: { secretKeyRef: { name: ringleader-join, key: token{{ if $hostSecret }}, optional: true{{ end }} } } }
            # For the whole process. The limit below leaves room for the program itself.
            - { name: DHT_MEMORY, value: {{ kindIs "string" $own.memory | ternary $own.memory (int64 $own.memory) | quote }} }
            {{- include "ringleader.extra" (dict "top" $ "own" $own "key" "extraEnv") | indent 12 }}
          ports:
            - { name: grpc, containerPort: 38000 }
            - { name: http, containerPort: 13800 }
          startupProbe:
            httpGet: { path: /livez, port: http, scheme: HTTPS }
            periodSeconds: 2
            # Reading the log after a crash takes longer on a slow disk.
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /livez, port: http, scheme: HTTPS }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http, scheme: HTTPS }
            periodSeconds: 5
          resources:
            {{- toYaml .Values.storage.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            {{- if $hostSecret }}
            - { name: host, mountPath: /host, readOnly: true }
            {{- end }}
            {{- include "ringleader.extra" (dict "top" $ "own" $own "key" "extraVolumeMounts") | indent 12 }}
      {{- if or $hostSecret .Values.extraVolumes $own.extraVolumes }}
      volumes:
        {{- if $hostSecret }}
        - name: host
          secret: { secretName: {{ $hostSecret }}, {{ if .Values.identity.generate }}items: [{ key: host.json, path: host.json }], {{ end }}defaultMode: 0440 }
        {{- end }}
        {{- include "ringleader.extra" (dict "top" $ "own" $own "key" "extraVolumes") | indent 8 }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.storageClass }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.volume }} }
