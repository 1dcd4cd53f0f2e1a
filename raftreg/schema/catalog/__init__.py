"""Formats of nodes, services and checks."""
