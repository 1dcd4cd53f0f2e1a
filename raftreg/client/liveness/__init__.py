"""Signs that a registered program is alive: its processes, its port, its health function."""
