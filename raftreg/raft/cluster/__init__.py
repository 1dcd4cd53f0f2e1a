"""The members of a cluster: how it begins, and how servers join and leave."""
