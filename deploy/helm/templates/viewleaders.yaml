{{- $own := .Values.viewleaders }}
{{- /* Two viewleaders on one machine would fail together. */}}
{{- $kind := dict "top" $ "own" $own "component" "viewleader" "isExclusive" true }}
{{- $anyHost := include "ringleader.anyHost" . }}
{{- $hostSecret := include "ringleader.hostSecret" . }}
apiVersion: v1
kind: Service
metadata:
  name: viewleader
  {{- include "ringleader.metadata" (dict "top" $ "own" $own "component" "viewleader" "of" "service") | nindent 2 }}
spec:
  clusterIP: None
  # They have to find each other before they are ready.
  publishNotReadyAddresses: true
  selector: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: viewleader }
  ports:
    - { name: tls-grpc, port: 39000 }
    - { name: https, port: 39080 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: viewleader
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: viewleader }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: viewleader
  labels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: viewleader }
spec:
  serviceName: viewleader
  replicas: {{ .Values.viewleaders.replicas }}
  podManagementPolicy: Parallel
  {{- include "ringleader.updateStrategy" . | nindent 2 }}
  minReadySeconds: 5
  selector:
    matchLabels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: viewleader }
  template:
    metadata:
      {{- $annotations := dict "prometheus.io/scrape" "true" "prometheus.io/scheme" "https" "prometheus.io/port" "39080" }}
      {{- include "ringleader.metadata" (dict "top" $ "own" $own "component" "viewleader" "of" "pod" "annotations" $annotations) | nindent 6 }}
    spec:
      {{- include "ringleader.pod" $kind | nindent 6 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: viewleader }
      containers:
        - name: viewleader
          {{- include "ringleader.container" $kind | nindent 10 }}
          args:
            - viewleader
            # START is peers or join.
            - --$(START)={{ include "ringleader.leaders" . }}
          env:
            - { name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - { name: DHT_NAME, value: $(POD_NAME) }
            - { name: DHT_ADVERTISE, value: "$(POD_NAME).viewleader.$(POD_NAMESPACE).svc:39000" }
            - { name: DHT_LISTEN, value: "{{ $anyHost }}:39000" }
            - { name: DHT_HTTP, value: "{{ $anyHost }}:39080" }
            # Kubernetes 1.35 and later give pods this label. Without it, status can't tell whether a zone may fail.
            - { name: DHT_ZONE, valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } } }
            # Only needed by a pod whose volume is empty.
            - { name: DHT_TOKEN, valueFrom: { secretKeyRef: { name: ringleader-join, key: token, optional: true } } }
            {{- include "ringleader.extra" (dict "top" $ "own" $own "key" "extraEnv") | indent 12 }}
          envFrom:
            # How they find each other.
            - configMapRef: { name: viewleader-start }
          ports:
            - { name: grpc, containerPort: 39000 }
            - { name: http, containerPort: 39080 }
          startupProbe:
            httpGet: { path: /livez, port: http, scheme: HTTPS }
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /livez, port: http, scheme: HTTPS }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: http, scheme: HTTPS }
            periodSeconds: 5
          resources:
            {{- toYaml .Values.viewleaders.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: authority, mountPath: /authority, readOnly: true }
            {{- if $hostSecret }}
            - { name: host, mountPath: /host, readOnly: true }
            {{- end }}
            {{- include "ringleader.extra" (dict "top" $ "own" $own "key" "extraVolumeMounts") | indent 12 }}
      volumes:
        {{- include "ringleader.extra" (dict "top" $ "own" $own "key" "extraVolumes") | indent 8 }}
        - name: authority
          {{- if .Values.identity.generate }}
          projected:
            defaultMode: 0440
            sources:
              - secret: { name: ringleader-identity, items: [{ key: host.json, path: host.json }] }
              - secret: { name: ringleader-authority, optional: true }
          {{- else }}
          secret: { secretName: ringleader-authority, optional: true, defaultMode: 0440 }
          {{- end }}
        {{- if $hostSecret }}
        - name: host
          secret: { secretName: {{ $hostSecret }}, {{ if .Values.identity.generate }}items: [{ key: host.json, path: host.json }], {{ end }}defaultMode: 0440 }
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.viewleaders.storageClass }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.viewleaders.volume }} }
