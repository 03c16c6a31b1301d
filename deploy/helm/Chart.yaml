apiVersion: v2
name: ringleader
description: Viewleaders, storage nodes and etcd fronts of one Ringleader cluster
type: application
version: 0.8.0
appVersion: "0.8.0"
kubeVersion: ">=1.25.0-0"
