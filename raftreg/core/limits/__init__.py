"""Limits of what commands may store, and of the work that they may cause."""
