"""The quota of the store."""
