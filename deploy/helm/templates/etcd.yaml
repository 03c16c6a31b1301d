{{- if .Values.fronts.replicas }}
{{- $probed := ternary "port: client, scheme: HTTPS" "port: metrics" (not (empty .Values.fronts.namespace)) }}
apiVersion: v1
kind: Service
metadata:
  name: ringleader-etcd
  labels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: etcd }
spec:
  type: {{ .Values.fronts.serviceType }}
  selector: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: etcd }
  ports:
    - { name: client, port: 2379 }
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
  selector:
    matchLabels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: etcd }
  template:
    metadata:
      labels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: etcd }
      annotations: { prometheus.io/scrape: "true", prometheus.io/port: "2381" }
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          # Two fronts on one machine would fail together. A rollout needs a third machine.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: etcd }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: etcd }
      containers:
        - name: etcd
          image: {{ .Values.image | quote }}
          args:
            - etcd
            - --memory={{ .Values.fronts.memory }}
            - --metrics=0.0.0.0:2381
            - --advertise={{ with .Values.fronts.host }}{{ . }},{{ end }}ringleader-etcd.$(POD_NAMESPACE).svc
            {{- if .Values.identity.user }}
            - --identity-dir=/user
            {{- else }}
            - --token-file=/secret/front.token
            {{- end }}
            {{- if .Values.fronts.namespace }}
            - --listen=0.0.0.0:2379
            - --namespace={{ .Values.fronts.namespace }}
            - --cert-file=/secret/front.pem
            - --key-file=/secret/front.key
            - --trusted-ca-file=/secret/clients-ca.pem
            {{- else }}
            - --tenants=0.0.0.0:2379
            {{- end }}
          env:
            - { name: POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - name: DHT_LEADERS
              value: {{ include "ringleader.leaders" . }}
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
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: secret, mountPath: /secret, readOnly: true }
            {{- if .Values.identity.user }}
            - { name: user, mountPath: /user, readOnly: true }
            {{- end }}
      volumes:
        - name: secret
          secret: { secretName: ringleader-etcd, optional: {{ and (not .Values.fronts.namespace) (not (empty .Values.identity.user)) }}, defaultMode: 0440 }
        {{- if .Values.identity.user }}
        - name: user
          secret: { secretName: ringleader-user, defaultMode: 0440 }
        {{- end }}
{{- end }}
