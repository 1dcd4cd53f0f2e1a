"""Migration from Consul: keys, locks and sessions that still belong to Consul (ADR 23)."""
