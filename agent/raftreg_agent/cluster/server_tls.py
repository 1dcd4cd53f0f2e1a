"""TLS of the agent's connections to servers."""

import ssl

from raftreg.client.tls import ClientTls
from raftreg.config import AgentSettings
from raftreg.tls.reloading import certificate_files


def server_tls(settings: AgentSettings) -> ClientTls:
    """Return the TLS for connections to servers; the files are read again when they change.

    The agent inside a server calls its own server, and others at the addresses that they announce.

    Raises:
        ConfigurationError: The agent calls servers by HTTPS, and a file can't be used.
    """
    enabled = settings.tls.outgoing and not settings.server
    if enabled:
        certificate_files(settings)  # a fault in the files ends the start

    def context() -> ssl.SSLContext:
        return certificate_files(settings).outgoing()

    return ClientTls(
        enabled=enabled,
        context=context,
        ca_setting="ca_file in the table [tls]",
        certificate_setting="cert_file and key_file in the table [tls]",
    )
