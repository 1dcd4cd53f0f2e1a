"""Supervision of child processes: start, signals, restarts, and faults of experiments."""
