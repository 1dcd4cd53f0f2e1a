"""Prepared queries: stored lookups of services."""
