"""The history of changes at a server: its files, their exchange, and its API (ADR 47)."""
