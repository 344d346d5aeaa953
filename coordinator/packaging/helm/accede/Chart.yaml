apiVersion: v2
name: accede
description: A distributed transaction coordinator, as a single node, a Raft cluster, or instances that share a database
type: application
version: 0.2.0
appVersion: 0.2.0
# The image has no shell, so the pods need Kubernetes' own preStop sleep.
kubeVersion: ">=1.30.0-0"
