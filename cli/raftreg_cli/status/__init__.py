"""`raftreg status`: the state of a cluster on one page."""
