"""Formats of configuration entries."""
