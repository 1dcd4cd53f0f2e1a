"""Views, which are copies of the catalog: the changes that they get, and their tables."""
