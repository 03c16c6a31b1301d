# Two fronts that serve etcd's API. ../README.md says what the secret ringleader-etcd contains.
apiVersion: v1
kind: Service
metadata:
  name: ringleader-etcd
  labels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: etcd }
spec:
  selector: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: etcd }
  ports:
    - { name: client, port: 2379 }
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
  replicas: 2
  minReadySeconds: 5
  selector:
    matchLabels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: etcd }
  template:
    metadata:
      labels: { app.kubernetes.io/name: ringleader, app.kubernetes.io/component: etcd }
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
          image: ringleader
          args:
            - etcd
            - --listen=0.0.0.0:2379
            - --namespace=default
            - --memory=1536MiB
            - --advertise=ringleader-etcd.$(POD_NAMESPACE).svc
            - --token-file=/secret/front.token
            - --cert-file=/secret/front.pem
            - --key-file=/secret/front.key
            - --trusted-ca-file=/secret/clients-ca.pem
          env:
            - { name: POD_NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            - name: DHT_LEADERS
              value: viewleader-0.viewleader.$(POD_NAMESPACE).svc:39000,viewleader-1.viewleader.$(POD_NAMESPACE).svc:39000,viewleader-2.viewleader.$(POD_NAMESPACE).svc:39000
          ports:
            - { name: client, containerPort: 2379 }
          startupProbe:
            httpGet: { path: /livez, port: client, scheme: HTTPS }
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /livez, port: client, scheme: HTTPS }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: client, scheme: HTTPS }
            periodSeconds: 5
          resources:
            # One and a half times --memory, which holds one namespace with the default quota of 1 GiB.
            requests: { cpu: 500m, memory: 2304Mi }
            limits: { memory: 2304Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: secret, mountPath: /secret, readOnly: true }
      volumes:
        - name: secret
          secret: { secretName: ringleader-etcd, defaultMode: 0440 }
