"""Migration from Consul: the owners of keys that both registries show."""
