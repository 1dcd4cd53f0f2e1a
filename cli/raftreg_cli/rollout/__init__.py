"""`raftreg rollout`: canary rollouts with automatic rollback."""
