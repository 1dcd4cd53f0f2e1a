"""Network coordinates, which estimate the round-trip times between hosts."""
