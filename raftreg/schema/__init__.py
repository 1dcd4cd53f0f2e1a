"""Data formats of the API and of files: readers, validation and JSON objects. No HTTP."""
