"""Judged rollouts: counts of the old and the new version, their comparison, and the next step."""
