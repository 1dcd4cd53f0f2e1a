"""Connections, attempts and retries, on which `client.http` and `client.requester` build."""
