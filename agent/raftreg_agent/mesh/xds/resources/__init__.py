"""Converts a `ProxyConfig` to Envoy's listeners, routes, clusters, endpoints and secrets. Pure.

`raftreg.mesh` reads routes, settings and targets, as for our own sidecar. These modules only
convert them. docs/reference/envoy.md lists the differences in behaviour.
"""
