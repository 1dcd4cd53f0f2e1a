"""Reads of the catalog at an agent, by HTTP and DNS."""
