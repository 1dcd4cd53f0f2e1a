"""Prepared queries at a server."""
