"""Commands and reports about other datacenters."""
