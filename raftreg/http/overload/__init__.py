"""Load shedding: a process with too many requests does its own duties first (ADR 29)."""
