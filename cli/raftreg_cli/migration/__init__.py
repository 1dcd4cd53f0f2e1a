"""`raftreg bridge`: copies hosts and services between Consul and raftreg while hosts migrate."""
