apiVersion: v2
name: pyredis-cluster
description: A Redis-Cluster-compatible store that keeps itself whole. See docs/guides/deployment.md.
version: 0.1.0
kubeVersion: ">=1.27.0-0"
