"""TLS of a client: options, as programs for Consul take them from the environment, and errors."""

import os
import ssl
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final, Self
from urllib.parse import urlsplit

import msgspec

from raftreg.errors import ConfigurationError, TlsFailed

#: Variables with one of these prefixes; the first one wins.
_PREFIXES: Final = ("RAFTREG_", "CONSUL_")
_TRUE: Final = frozenset({"1", "t", "true", "yes", "on"})
_FALSE: Final = frozenset({"0", "f", "false", "no", "off"})


class TlsOptions(msgspec.Struct, frozen=True, kw_only=True):
    """TLS options of a client. Paths are those of PEM files.

    Attributes:
        enabled: Addresses without a scheme mean https.
        verify: Check the server's certificate.
        ca_file, ca_path: CA certificates to trust: a file, and a directory of files. Without both,
            those of the system.
        client_cert, client_key: Certificate of the client and its private key.
        server_name: Name that the server's certificate must have; "": the host in the address.
    """

    enabled: bool = True
    verify: bool = True
    ca_file: str = ""
    ca_path: str = ""
    client_cert: str = ""
    client_key: str = ""
    server_name: str = ""

    @classmethod
    def from_environment(cls, env: Mapping[str, str] = os.environ) -> Self:
        """Read the variables of Consul's programs, such as CONSUL_HTTP_SSL and CONSUL_CACERT.

        The same names with RAFTREG_ win.

        Raises:
            ConfigurationError: A variable is neither true nor false.
        """
        return cls(
            enabled=_flag(env, "HTTP_SSL", default=False),
            verify=_flag(env, "HTTP_SSL_VERIFY", default=True),
            ca_file=_variable(env, "CACERT")[1],
            ca_path=_variable(env, "CAPATH")[1],
            client_cert=_variable(env, "CLIENT_CERT")[1],
            client_key=_variable(env, "CLIENT_KEY")[1],
            server_name=_variable(env, "TLS_SERVER_NAME")[1],
        )

    def context(self) -> ssl.SSLContext:
        """Read the files and return a new TLS context.

        Raises:
            ConfigurationError: A file can't be used.
        """
        # The module is heavy, and plain HTTP does not need it.
        from raftreg.config.certificates import client_context  # noqa: PLC0415

        return client_context(
            ca_file=self.ca_file,
            ca_path=self.ca_path,
            cert_file=self.client_cert,
            key_file=self.client_key,
            verify=self.verify,
        )


class _CurrentContext:
    """The TLS context of a client, made on first use and again when its files have changed.

    Args:
        options: The options.
    """

    def __init__(self, options: TlsOptions) -> None:
        self._options = options
        named = (options.ca_file, options.ca_path, options.client_cert, options.client_key)
        self._paths = [Path(path) for path in named if path]
        self._state: list[int] = []
        self._context: ssl.SSLContext | None = None

    def __call__(self) -> ssl.SSLContext:
        """Return the context. Files that can't be used don't replace those read before.

        Raises:
            ConfigurationError: A file can't be used, and there is no earlier context.
        """
        state = [_changed_ns(path) for path in self._paths]
        if self._context is None or state != self._state:
            try:
                self._context = self._options.context()
            except ConfigurationError:
                if self._context is None:
                    raise
            self._state = state
        return self._context


def _changed_ns(path: Path) -> int:
    """Return the time of a file's last change; 0 if it can't be read."""
    try:
        return path.stat().st_mtime_ns
    except OSError:
        return 0


class ClientTls(msgspec.Struct, frozen=True, kw_only=True):
    """TLS of a client's connections.

    Attributes:
        enabled: Addresses without a scheme mean https.
        context: Returns the context for a new connection.
        server_name: As in `TlsOptions`.
        ca_setting, certificate_setting, name_setting: Names of the settings with the CA, with the
            client's certificate, and with the server's name, for errors.
    """

    enabled: bool
    context: Callable[[], ssl.SSLContext]
    server_name: str = ""
    ca_setting: str = "RAFTREG_CACERT"
    certificate_setting: str = "RAFTREG_CLIENT_CERT and RAFTREG_CLIENT_KEY"
    name_setting: str = "RAFTREG_TLS_SERVER_NAME"


def client_tls(given: ssl.SSLContext | TlsOptions | ClientTls | None) -> ClientTls:
    """Return the TLS of a client. None: as the environment says.

    Raises:
        ConfigurationError: A variable has an unknown value.
    """
    if isinstance(given, ClientTls):
        return given
    if isinstance(given, ssl.SSLContext):
        return ClientTls(enabled=True, context=lambda: given)
    options = TlsOptions.from_environment() if given is None else given
    return ClientTls(
        enabled=options.enabled,
        context=_CurrentContext(options),
        server_name=options.server_name,
    )


#: Numbers of OpenSSL for an unknown CA (X509_verify_cert_error_string(3)).
_UNKNOWN_CA: Final = frozenset({2, 18, 19, 20, 21})
_EXPIRED, _NOT_YET_VALID = 10, 9
_NO_TLS: Final = ("WRONG_VERSION_NUMBER", "HTTP_REQUEST", "PACKET_LENGTH_TOO_LONG", "RECORD_LAYER")
#: Alerts of servers that refuse a client for its certificate, or for want of one. They end the
#: handshake (RFC 8446, section 6.2), so the server has not read the request.
_NO_CERTIFICATE: Final = (
    "CERTIFICATE_REQUIRED",
    "ALERT_BAD_CERTIFICATE",
    "ALERT_CERTIFICATE_EXPIRED",
    "ALERT_CERTIFICATE_UNKNOWN",
    "ALERT_HANDSHAKE_FAILURE",
    "ALERT_UNKNOWN_CA",
    "ALERT_UNSUPPORTED_CERTIFICATE",
)


def tls_failure(
    error: Exception, url: str, tls: ClientTls, *, connected: bool = False
) -> TlsFailed | None:
    """Explain a failed handshake, and say which setting helps. Return None for another error.

    Args:
        error: The error, or one of aiohttp with the text of a TLS error.
        url: URL of the server.
        tls: TLS of the client.
        connected: The client has sent a request. With TLS 1.3, a server refuses the client's
            certificate only then. All other errors may come after the request has taken effect.
    """
    where = urlsplit(url).netloc
    text = str(error)
    refused = any(reason in text for reason in _NO_CERTIFICATE)
    if connected and not refused:
        return None
    if isinstance(error, ssl.SSLCertVerificationError):
        fault = f"can't verify the certificate of {where}: {_verification(error, tls)}"
    elif not isinstance(error, ssl.SSLError) and "[SSL" not in text:
        return None
    elif any(reason in text for reason in _NO_TLS):
        fault = f"{where} does not use TLS; write http:// instead of https://"
    elif refused:
        remedy = f"set {tls.certificate_setting}"
        fault = f"{where} refuses clients without a valid certificate; {remedy}"
    else:
        reason = text.partition("] ")[2].partition(" (_ssl")[0] or text
        fault = f"no TLS connection to {where}: {reason}"
    return TlsFailed(fault)


def _verification(error: ssl.SSLCertVerificationError, tls: ClientTls) -> str:
    code = getattr(error, "verify_code", 0)
    text = str(getattr(error, "verify_message", "") or error)
    if code in _UNKNOWN_CA:
        return f"unknown CA; set {tls.ca_setting}"
    if code == _EXPIRED:
        return "it has expired"
    if code == _NOT_YET_VALID:
        return "it is not valid yet; is the clock of this host right?"
    if "not valid for" in text:
        name = text.partition("not valid for ")[2].rstrip(".")
        return f"it is not for {name}; set {tls.name_setting} to a name that it has"
    return text


def _variable(env: Mapping[str, str], name: str) -> tuple[str, str]:
    """Return the name and value of a variable; an empty value if it is not set."""
    named = [(prefix + name, env.get(prefix + name, "")) for prefix in _PREFIXES]
    return next((each for each in named if each[1]), named[0])


def _flag(env: Mapping[str, str], name: str, *, default: bool) -> bool:
    variable, value = _variable(env, name)
    if not value:
        return default
    if value.lower() in _TRUE | _FALSE:
        return value.lower() in _TRUE
    raise ConfigurationError(f"{variable} is {value!r}: write true or false")
