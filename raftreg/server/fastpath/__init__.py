"""The most frequent requests of a server, answered in front of aiohttp (ADR 11)."""
