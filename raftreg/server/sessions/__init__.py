"""Sessions at a server. Their leases are in `server.expiry`."""
