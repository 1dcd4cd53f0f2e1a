"""TLS for listeners: an asyncio transport, and certificates that are reloaded."""
