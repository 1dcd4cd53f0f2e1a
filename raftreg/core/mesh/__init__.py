"""Identities, root certificates and endpoints of the mesh. Its entries are in `core.config`."""
