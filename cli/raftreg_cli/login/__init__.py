"""`raftreg login`, and the commands for auth methods and binding rules."""
