"""Other datacenters at a server: joining, copies of their catalogs, and forwarding (ADR 48)."""
