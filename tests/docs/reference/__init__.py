"""Generators of the references: commands, HTTP API, settings, and the lists of the man page.

Each module has `PAGE`, its file, and `page()`, the text that the file must have. `make docs` writes
all files, and `tests/packaging/test_references.py` fails while one is stale.
"""
