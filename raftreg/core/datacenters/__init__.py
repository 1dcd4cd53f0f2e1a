"""Other datacenters that this one is joined with (ADR 48)."""
