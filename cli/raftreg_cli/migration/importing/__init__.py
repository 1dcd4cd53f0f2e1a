"""`raftreg bridge import`: copies access control, configuration entries and prepared queries."""
