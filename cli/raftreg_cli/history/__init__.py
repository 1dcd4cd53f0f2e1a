"""Commands and options that read the history: `why`, `history`, `kv undo` and `--at`."""
