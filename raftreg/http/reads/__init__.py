"""Read endpoints that servers and agents share: discovery, blocking queries, deltas."""
