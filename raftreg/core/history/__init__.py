"""The history of changes: its records, and the past that follows from them (ADR 47)."""
