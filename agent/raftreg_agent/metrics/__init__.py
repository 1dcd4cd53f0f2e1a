"""Metrics of an agent, and the listener that serves only metrics."""
