"""Other datacenters at an agent: their rows for DNS and sidecars, and their servers."""
