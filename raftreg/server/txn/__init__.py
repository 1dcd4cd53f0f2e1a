"""Transactions at a server."""
