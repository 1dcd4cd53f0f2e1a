"""Auth methods, binding rules, and the tokens that workloads get by a login (ADR 41)."""
