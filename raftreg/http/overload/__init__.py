"""Load shedding: a server with too many requests serves Raft and renewals first (ADR 29)."""
