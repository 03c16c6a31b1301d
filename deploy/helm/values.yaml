# The image that you have built and pushed: see ../container/README.md.
image: ringleader

# The viewleaders create the cluster. Set it to false once the cluster serves.
founding: true

# The files of `dhtctl cert init --valid 3650d`. Without them, you create the secrets yourself: see ../kubernetes/README.md.
identity:
  # authority.json. It is only needed while founding.
  authority: ""
  # host.json. It admits a server whose volume is empty.
  host: ""
  # user.json. The fronts work as this user.
  user: ""

# These count only while founding.
partitions: 256
replication: 3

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

# The continuous backup: see ../../docs/backups.md.
backup:
  # s3://BUCKET/PREFIX, or a directory on the volume of `claim`. Empty: there is no backup.
  target: ""
  # The name of your PersistentVolumeClaim.
  claim: ""
  keep: 7d
  # A second one takes over when the first one fails.
  replicas: 1
  # The name of your secret with the variables AWS_…, and with DHT_TOKEN unless identity.user is given.
  envSecret: ""
  # The name of your secret whose entry `key` encrypts the backup.
  keySecret: ""
  resources:
    requests: { cpu: 100m, memory: 256Mi }
    limits: { memory: 1Gi }
