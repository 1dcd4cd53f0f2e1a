"""The process of an agent: start, signals, reload and stop."""
