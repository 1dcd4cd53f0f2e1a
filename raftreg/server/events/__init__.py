"""User events at a server."""
