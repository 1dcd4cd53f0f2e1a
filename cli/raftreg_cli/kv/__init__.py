"""`raftreg kv`: keys, with import and export."""
