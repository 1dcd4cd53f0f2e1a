"""Leases of hosts and sessions. The leader keeps them outside of the log."""
