"""Address, CA and token of a client, and what it says when a permission is missing."""
