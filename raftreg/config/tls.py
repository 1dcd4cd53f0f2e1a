"""Settings of TLS for the HTTP API. TLS between servers has settings of its own."""

import msgspec

from raftreg.errors import ConfigurationError


class TlsSettings(msgspec.Struct, frozen=True, kw_only=True):
    """TLS of the HTTP API. A server's settings of the same names outside `[tls]` are for Raft.

    The files are reloaded on SIGHUP, on `PUT /v1/agent/reload`, and some seconds after they have
    changed. Open connections stay. If the new files can't be used, the log says why, and the
    previous certificate stays in use.

    Attributes:
        cert_file: PEM file with the certificate of this process, followed by its intermediate
            certificates.
        key_file: PEM file with its private key, without a passphrase.
        ca_file: PEM file with the root or intermediate CAs to trust. If empty, the CAs of the
            system are used.
        verify_client: Refuse clients without a certificate that a CA in `ca_file` signed.
        outgoing: Agents only: connect to servers by HTTPS, with `cert_file` as client certificate
            if it is set. A server's certificate must have its address, its name in `join`, or
            `server.DATACENTER.DOMAIN`.
    """

    cert_file: str = ""
    key_file: str = ""
    ca_file: str = ""
    verify_client: bool = False
    outgoing: bool = False


def check_listeners(http_port: int, https_port: int, unix_socket: str, tls: TlsSettings) -> None:
    """Check that a process has a listener for its HTTP API, and the files that TLS needs.

    Raises:
        ConfigurationError: It has not; the text names the setting.
    """
    if 0 in (http_port, https_port):
        name = "https_port" if https_port == 0 else "http_port"
        raise ConfigurationError(f"{name} must not be 0: clients have to know the port")
    if http_port == https_port != -1:
        raise ConfigurationError(f"http_port and https_port are both {http_port}")
    if http_port == https_port and not unix_socket:
        raise ConfigurationError(
            "http_port and https_port are both -1: set one of them, or http.unix_socket"
        )
    if https_port == -1 and not tls.outgoing:
        return
    if bool(tls.cert_file) != bool(tls.key_file):
        raise ConfigurationError("[tls] needs both of cert_file and key_file, or neither")
    if https_port != -1 and not tls.cert_file:
        raise ConfigurationError("https_port needs cert_file and key_file in the table [tls]")
    if tls.verify_client and not tls.ca_file:
        raise ConfigurationError(
            "verify_client needs ca_file in the table [tls]: the CA of clients' certificates"
        )
