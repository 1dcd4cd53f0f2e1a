"""Metrics of a server or agent, and the page that exposes them."""
