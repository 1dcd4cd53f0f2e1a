"""Expiry at the leader: leases of hosts and sessions, keys and checks with a TTL."""
