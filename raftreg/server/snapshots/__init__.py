"""Snapshot archives for users: saved on request or by schedule, and restored."""
