"""The key-value store at a server."""
