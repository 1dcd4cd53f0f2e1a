"""The servers that an agent accepts: their addresses and CAs. `raftreg.remote` talks to them."""
