"""Statistics of calls: the reports of sidecars, and the leader's tables and views of them."""
