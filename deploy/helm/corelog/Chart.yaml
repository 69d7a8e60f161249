apiVersion: v2
name: corelog
description: A Kafka-compatible streaming broker that acknowledges a record only once it is on disk
type: application
# deploy/release sets both versions to that of the binary.
version: 1.0.0-rc.1
appVersion: 1.0.0-rc.1
# The StatefulSets number their pods from 1, which is enabled by default from Kubernetes 1.27.
kubeVersion: ">=1.27.0-0"
keywords: [kafka, streaming]
