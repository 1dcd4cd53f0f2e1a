"""Rollouts at a server: the routes, and the leader that judges each step."""
