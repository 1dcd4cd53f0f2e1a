"""`raftreg external`: databases and APIs without an agent."""
