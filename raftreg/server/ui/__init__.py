"""Summaries of the catalog for web pages. The page itself is in `raftreg.http.ui`."""
