"""Formats by which hosts get their tokens and the CAs of the servers."""
