# The image that you have built and pushed: see ../container/README.md.
# Either one string, or a map: { repository: REGISTRY/ringleader, tag: "VERSION" }. The tag's default is the chart's version.
# The tag may be an integer. Put any other tag in quotes: without them, YAML reads 1.0 as 1, and 010 as 8.
# Default: ringleader
# image: REGISTRY/ringleader:VERSION
imagePullPolicy: ""
# The names of your secrets.
imagePullSecrets: []

# The viewleaders create the cluster. Set it to false once the cluster serves.
founding: true

# The cluster's authority and first certificates. With neither of the two ways, you create the secrets yourself: see
# ../kubernetes/README.md.
identity:
  # A job creates them, and Helm never sees a key.
  generate: false
  # Or give the files of `dhtctl cert init --valid 3650d`.
  # authority.json. It is only needed while founding.
  authority: ""
  # host.json. It admits a server whose volume is empty.
  host: ""
  # user.json. The fronts work as this user.
  user: ""

# These count only while founding.
partitions: 256
replication: 3

# Set it if the first address of your pods is one of IPv6.
ipv6: false
# For the service's full name in the fronts' certificate.
clusterDomain: cluster.local

# Of the servers, the fronts and the backup. None of them calls Kubernetes.
serviceAccount:
  create: false
  # Empty: "ringleader" if it is created, and otherwise the namespace's default.
  name: ""
  annotations: {}

# For all pods. `viewleaders`, `storage`, `fronts`, `backup` and `jobs` may have their own instead.
nodeSelector: {}
tolerations: []
priorityClassName: ""
# Whatever this says, two servers or fronts of one kind never share a machine, except an only front and its successor.
affinity: {}
# Each replaces the chart's default as a whole. By default, pods run as the user 10001, and on OpenShift as the one that it assigns.
podSecurityContext: {}
securityContext: {}

# For all pods and services. `viewleaders`, `storage` and `fronts` may have more of their own, and so may the pods of `backup` and `jobs`.
podAnnotations: {}
podLabels: {}
serviceAnnotations: {}
serviceLabels: {}

# For all pods but those of jobs. `viewleaders`, `storage`, `fronts` and `backup` may have more of their own.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

jobs:
  # A controller replaces one outdated server after the other. With false, Kubernetes does, but even while another one is down.
  rollout: true
  # Of the jobs and the controller. Empty: `image`.
  image: ""

viewleaders:
  # 1, 3 or 5. Changing it later needs `dhtctl leaders`.
  replicas: 3
  volume: 5Gi
  storageClass: ""
  resources:
    requests: { cpu: 100m, memory: 256Mi }
    limits: { memory: 512Mi }

storage:
  replicas: 3
  volume: 50Gi
  storageClass: ""
  # For the whole process. The container needs one and a half times as much.
  memory: 1GiB
  resources:
    requests: { cpu: 500m, memory: 1536Mi }
    limits: { memory: 1536Mi }

fronts:
  # With 0, there are none.
  replicas: 2
  # An only front serves until its successor is ready, so there must be room for both. With false, it ends first.
  overlap: true
  # Empty: serve all tenants. With a name, serve only this namespace, with your own certificates in the secret ringleader-etcd.
  namespace: ""
  # The name under which clients from outside reach the service, if they do.
  host: ""
  serviceType: ClusterIP
  # The metrics name all tenants, so only pods of this Kubernetes namespace may read them.
  metricsFrom: monitoring
  # For the whole process. The container needs one and a half times as much.
  memory: 1536MiB
  resources:
    requests: { cpu: 500m, memory: 2304Mi }
    limits: { memory: 2304Mi }

# The continuous backup: see ../../docs/operate/backups.md.
backup:
  # s3://BUCKET/PREFIX, or a directory on the volume of `claim`. Empty: there is no backup.
  target: ""
  # The name of your PersistentVolumeClaim.
  claim: ""
  keep: 7d
  # How often the newest point is read back, to find and heal damage: a time, or `never`. Empty: once a day.
  readBackEvery: ""
  # A second one takes over when the first one fails.
  replicas: 1
  # The name of your secret with the variables AWS_…, and with DHT_TOKEN unless identity.user is given.
  envSecret: ""
  # The name of your secret whose entry `key` encrypts the backup.
  keySecret: ""
  resources:
    requests: { cpu: 100m, memory: 256Mi }
    limits: { memory: 1Gi }
