"""Access control of the HTTP API, for servers and agents."""
