"""Connections and single attempts, on which `client.http` and `client.requester` build."""
