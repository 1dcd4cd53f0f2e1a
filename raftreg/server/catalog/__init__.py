"""Writes of the catalog, by clients and by agents. The reads are in `raftreg.http.reads`."""
