"""The history of the registry: `client.history`. Loaded on first use, so agents never load it."""
