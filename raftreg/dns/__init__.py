"""DNS server of servers and agents: answers from a view of the catalog."""
