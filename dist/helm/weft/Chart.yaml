apiVersion: v2
name: weft
description: One encrypted Ethernet for the pods of all nodes, and for containers outside the cluster
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.30.0-0"
