{{- $own := .Values.fronts }}
{{- /* Two fronts on one machine would fail together. But an only front may share its machine with its successor. */}}
{{- $isOnly := eq (int $own.replicas) 1 }}
{{- $kind := dict "top" $ "own" $own "component" "etcd" "isExclusive" true "isOnly" $isOnly }}
{{- $anyHost := include "ringleader.anyHost" . }}
{{- $userSecret := include "ringleader.userSecret" . }}
{{- if .Values.fronts.replicas }}
{{- $probed := ternary "port: client, scheme: HTTPS" "port: metrics" (not (empty .Values.fronts.namespace)) }}
apiVersion: v1
kind: Service
metadata:
  name: ringleader-etcd
  {{- include "ringleader.metadata" (dict "top" $ "own" $own "component" "etcd" "of" "service") | nindent 2 }}
spec:
  type: {{ .Values.fronts.serviceType }}
  selector: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: etcd }
  ports:
    - { name: tls-client, port: 2379 }
{{- if not .Values.fronts.namespace }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: ringleader-etcd
spec:
  podSelector:
    matchLabels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: etcd }
  ingress:
    - ports: [{ port: client }]
    - ports: [{ port: metrics }]
      from:
        - namespaceSelector:
            matchLabels: { kubernetes.io/metadata.name: {{ .Values.fronts.metricsFrom | quote }} }
{{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ringleader-etcd
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: etcd }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: ringleader-etcd
  labels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: etcd }
spec:
  replicas: {{ .Values.fronts.replicas }}
  minReadySeconds: 5
  {{- if and $isOnly (dig "overlap" true $own) (not (include "ringleader.frontIsInTheWay" .)) }}
  # The only front serves until its successor is ready.
  strategy: { type: RollingUpdate, rollingUpdate: { maxSurge: 1, maxUnavailable: 0 } }
  {{- else }}
  # Without a spare machine, a new front can start only when an old one has ended.
  strategy: { type: RollingUpdate, rollingUpdate: { maxSurge: 1, maxUnavailable: 1 } }
  {{- end }}
  selector:
    matchLabels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: etcd }
  template:
    metadata:
      {{- $annotations := dict "prometheus.io/scrape" "true" "prometheus.io/port" "2381" }}
      {{- $labels := ternary (dict "ringleader/shares-machine" "true") (dict) $isOnly }}
      {{- include "ringleader.metadata" (dict "top" $ "own" $own "component" "etcd" "of" "pod" "labels" $labels "annotations" $annotations) | nindent 6 }}
    spec:
      {{- include "ringleader.pod" $kind | nindent 6 }}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: etcd }
      containers:
        - name: etcd
          {{- include "ringleader.container" $kind | nindent 10 }}
          args:
            - etcd
            - --memory={{ kindIs "string" $own.memory | ternary $own.memory (int64 $own.memory) }}
            - --metrics={{ $anyHost }}:2381
            - --advertise={{ with .Values.fronts.host }}{{ . }},{{ end }}ringleader-etcd.$(POD_NAMESPACE).svc
            {{- if not $userSecret }}
            - --token-file=/secret/front.token
            {{- end }}
            {{- if .Values.fronts.namespace }}
            - --listen={{ $anyHost }}:2379
            - --namespace={{ .Values.fronts.namespace }}
            - --cert-file=/secret/front.pem
            - --key-file=/secret/front.key
            - --trusted-ca-file=/secret/clients-ca.pem
            {{- else }}
            - --tenants={{ $anyHost }}:2379
            {{- end }}
          env:
            - { name: POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - { name: POD_IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            - { name: DHT_STATUS_ADDRESS, value: "{{ if .Values.ipv6 }}[$(POD_IP)]{{ else }}$(POD_IP){{ end }}:2379" }
            {{- if not .Values.fronts.namespace }}
            - name: DHT_CERTIFICATE_HOSTS
              value: ringleader-etcd,ringleader-etcd.$(POD_NAMESPACE),ringleader-etcd.$(POD_NAMESPACE).svc.{{ .Values.clusterDomain | default "cluster.local" }}
            {{- end }}
            {{- if $userSecret }}
            # As variables, so that they also count for `kubectl exec`.
            - { name: DHT_IDENTITY_DIR, value: /user }
            {{- end }}
            - name: DHT_LEADERS
              value: {{ include "ringleader.leaders" . }}
            {{- include "ringleader.extra" (dict "top" $ "own" $own "key" "extraEnv") | indent 12 }}
          ports:
            - { name: client, containerPort: 2379 }
            - { name: metrics, containerPort: 2381 }
          startupProbe:
            httpGet: { path: /livez, {{ $probed }} }
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /livez, {{ $probed }} }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, {{ $probed }} }
            periodSeconds: 5
          resources:
            {{- toYaml .Values.fronts.resources | nindent 12 }}
          volumeMounts:
            {{- if include "ringleader.needsTmp" $kind }}
            - { name: ringleader-tmp, mountPath: /tmp }
            {{- end }}
            - { name: secret, mountPath: /secret, readOnly: true }
            {{- if $userSecret }}
            - { name: user, mountPath: /user, readOnly: true }
            {{- end }}
            {{- include "ringleader.extra" (dict "top" $ "own" $own "key" "extraVolumeMounts") | indent 12 }}
      volumes:
        - { name: ringleader-tmp, emptyDir: {} }
        {{- include "ringleader.extra" (dict "top" $ "own" $own "key" "extraVolumes") | indent 8 }}
        - name: secret
          secret: { secretName: ringleader-etcd, optional: {{ and (not .Values.fronts.namespace) (not (empty $userSecret)) }}, defaultMode: 0440 }
        {{- if $userSecret }}
        - name: user
          secret: { secretName: {{ $userSecret }}, {{ if $.Values.identity.generate }}items: [{ key: user.json, path: user.json }], {{ end }}defaultMode: 0440 }
        {{- end }}
{{- end }}
