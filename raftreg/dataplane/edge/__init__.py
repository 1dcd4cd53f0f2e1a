"""Edge process: a sidecar without a service, for customers' traffic (docs/guides/edge.md).

`app` opens the ports of the `ingress-gateway` entry and controls the shutdown, and `registration`
keeps the edge registered. `raftreg.dataplane.http.edge_policy` treats each request.
"""
