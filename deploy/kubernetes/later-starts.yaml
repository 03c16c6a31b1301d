# A viewleader that has lost its volume joins the others, instead of creating a second cluster.
apiVersion: v1
kind: ConfigMap
metadata:
  name: viewleader-start
data:
  START: join
  DHT_IDENTITY_DIR: /data/identity
