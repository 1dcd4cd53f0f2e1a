"""`raftreg doctor`: checks a host against docs/operations/security.md and for common mistakes.

`collect` and `host` gather facts, the pure functions in `checks` turn them into findings, and
`report` prints those.
"""
