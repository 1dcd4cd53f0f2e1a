"""Snapshots of the state: their encoding, restores through the log, and recovery."""
