"""Access control at an agent: the rights of its callers, and its own tokens."""
