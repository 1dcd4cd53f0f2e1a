apiVersion: v2
name: raftreg
description: A service registry replicated by Raft, and its registrar for Kubernetes
type: application
version: 0.6.0
