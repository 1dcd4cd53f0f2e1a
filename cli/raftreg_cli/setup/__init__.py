"""`raftreg init`, `invite`, `join` and `leave`: a secure cluster in one command a host."""
