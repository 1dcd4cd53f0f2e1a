"""Logins: a workload exchanges the JWT of its platform for a token (ADR 41)."""
