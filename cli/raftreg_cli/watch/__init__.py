"""`raftreg watch`: runs a handler for each change."""
