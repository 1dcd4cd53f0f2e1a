"""Requests of clients that an agent passes on to a server."""
