"""Contexts: the clusters that a user has joined, and the choice among them."""
