"""HTTP API of an agent: the list of all routes, and the handlers about the agent itself."""
