"""Routes of configuration entries, their history, discovery chains and intentions."""
