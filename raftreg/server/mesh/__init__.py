"""The mesh at a server: its certificate authority, and the statistics of calls."""
