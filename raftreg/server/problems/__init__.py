"""The one list of the problems of a cluster. Each rule lives with its subject."""
