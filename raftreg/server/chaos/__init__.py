"""Chaos experiments at a server: the routes, and the leader that runs them."""
