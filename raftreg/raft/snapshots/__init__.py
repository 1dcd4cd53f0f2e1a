"""Snapshots of the replicated state: when they are written, and how they reach other servers."""
