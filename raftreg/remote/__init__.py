"""A cluster as a process outside of it uses it: servers, links, a view, forwarded requests."""
