"""`raftreg snapshot`: backups of the registry."""
