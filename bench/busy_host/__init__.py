"""Programs of a busy host: one floods the agent, and its neighbour makes lookups."""
