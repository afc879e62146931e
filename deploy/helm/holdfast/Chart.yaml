apiVersion: v2
name: holdfast
description: A replicated key-value store with the etcd v3 API
type: application
version: 0.1.0
appVersion: 0.1.0
# For the sleep action of preStop, and the eviction of pods that are not ready.
kubeVersion: ">=1.30.0-0"
keywords: [etcd, key-value, raft]
