"""Network coordinates at a server."""
