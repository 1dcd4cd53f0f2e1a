"""`raftreg edge`: puts services online for customers."""
