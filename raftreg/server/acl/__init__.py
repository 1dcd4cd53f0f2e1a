"""Access control at a server: the routes below `/v1/acl`, and the leader's upkeep."""
