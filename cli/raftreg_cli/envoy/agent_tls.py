"""TLS settings of Envoy for its connections to the agent."""

import os
import ssl
from pathlib import Path
from typing import Any

from raftreg.client.tls import TlsOptions
from raftreg.config.addresses import is_address
from raftreg.config.text_files import PEM_BYTES_MAX, plain_pem, read_bytes
from raftreg.errors import ConfigurationError
from raftreg_agent.mesh.xds.resources.messages import typed


def agent_tls(host: str, options: TlsOptions) -> dict[str, Any]:
    """Return the transport socket for HTTPS. Envoy reads the files itself.

    https://www.envoyproxy.io/docs/envoy/latest/api-v3/extensions/transport_sockets/tls/v3/tls.proto

    Args:
        host: Host in the agent's address.
        options: TLS options, as commands take them from the environment.

    Raises:
        ConfigurationError: Envoy can't do this.
    """
    name = options.server_name or host
    context: dict[str, Any] = {"alpn_protocols": ["http/1.1"]}
    if options.verify:
        context["validation_context"] = {
            "trusted_ca": _source(_ca_file(options)),
            "match_typed_subject_alt_names": [
                {
                    "san_type": "IP_ADDRESS" if is_address(name) else "DNS",
                    "matcher": {"exact": name},
                }
            ],
        }
    if options.client_cert:
        context["tls_certificates"] = [
            {
                "certificate_chain": _source(options.client_cert),
                "private_key": _source(options.client_key or options.client_cert),
            }
        ]
    message = typed(
        "envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext",
        common_tls_context=context,
        **({} if is_address(name) else {"sni": name}),
    )
    return {"name": "tls", "typed_config": message}


def _source(file: str) -> dict[str, str]:
    """Return the data source for a PEM file. Raises `ConfigurationError` if Envoy can't read it."""
    data = read_bytes(Path(file), PEM_BYTES_MAX) if os.access(file, os.R_OK) else b""
    start = b"\n-----BEGIN "
    if (b"\n" + data).count(start) < (b"\n" + plain_pem(data)).count(start):
        raise ConfigurationError(
            f"Envoy reads {file} itself: save it as UTF-8 without a byte order mark or indentation"
        )
    return {"filename": file}


def _ca_file(options: TlsOptions) -> str:
    if options.ca_path:
        raise ConfigurationError("Envoy reads one file of CA certificates: set RAFTREG_CACERT")
    found = options.ca_file or ssl.get_default_verify_paths().cafile
    if not found:
        raise ConfigurationError("this system has no file of CA certificates: set RAFTREG_CACERT")
    return found
