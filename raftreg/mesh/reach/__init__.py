"""Which instances the calls of a service reach: for its proxies, and for the list of problems."""
