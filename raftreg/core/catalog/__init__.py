"""The catalog: nodes, service instances and their checks."""
