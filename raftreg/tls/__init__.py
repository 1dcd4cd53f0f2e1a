"""TLS: new certificates, certificates that are reloaded, and an asyncio transport."""
