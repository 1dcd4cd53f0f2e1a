"""Drains: maintenance that keeps the minimum of each service, and the quorum."""
