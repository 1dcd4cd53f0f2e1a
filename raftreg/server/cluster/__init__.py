"""The cluster of servers: its members, their health, and requests to the leader."""
