"""The view: a copy of a cluster's catalog, which a stream from a server keeps current (ADR 7)."""
