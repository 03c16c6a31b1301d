apiVersion: v1
kind: ConfigMap
metadata:
  name: viewleader-start
data:
  {{- if .Values.founding }}
  # The viewleaders create the cluster.
  START: peers
  DHT_IDENTITY_DIR: /authority
  DHT_PARTITIONS: {{ int .Values.partitions | quote }}
  DHT_REPLICATION: {{ int .Values.replication | quote }}
  DHT_EXPECT_NODES: {{ int .Values.storage.replicas | quote }}
  {{- else }}
  # A viewleader that has lost its volume joins the others, instead of creating a second cluster.
  START: join
  DHT_IDENTITY_DIR: {{ include "ringleader.hostIdentity" . }}
  {{- end }}
