"""The proxies on this host: their configuration, certificates, reports and metrics."""
