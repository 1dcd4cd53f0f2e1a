"""Sidecar process of a service; the local agent provides its configuration and certificates.

`process` composes the parts that an edge has too, and `app` adds those of a sidecar. `registration`
keeps the sidecar registered, `ports` opens its listeners, `service_probe` checks that the service
accepts connections, and `admin` serves metrics and state.
"""
