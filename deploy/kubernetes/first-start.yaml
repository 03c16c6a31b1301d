# The viewleaders create the cluster. Once it serves, apply later-starts.yaml.
apiVersion: v1
kind: ConfigMap
metadata:
  name: viewleader-start
data:
  START: peers
  DHT_IDENTITY_DIR: /authority
  DHT_PARTITIONS: "256"
  DHT_REPLICATION: "3"
  DHT_EXPECT_NODES: "3"
