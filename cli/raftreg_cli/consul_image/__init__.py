"""Start lines, variables and folders of Consul's container image."""
