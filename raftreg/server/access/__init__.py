"""Access control at a server: the routes below `/v1/acl`, permissions, and the leader's upkeep."""
