"""Envoy as a sidecar: its configuration as resources, served over its xDS protocol."""
