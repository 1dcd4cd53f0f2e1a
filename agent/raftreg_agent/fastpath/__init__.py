"""The most frequent requests of an agent, answered in front of aiohttp (ADR 11)."""
