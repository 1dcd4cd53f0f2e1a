"""TLS settings of Envoy for its connections to the agent."""

from __future__ import annotations

import ssl
from typing import Any

from raftreg.client.tls import TlsOptions
from raftreg.errors import ConfigurationError
from raftreg_agent.xds.resources.messages import is_ip, typed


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
            "trusted_ca": {"filename": _ca_file(options)},
            "match_typed_subject_alt_names": [
                {"san_type": "IP_ADDRESS" if is_ip(name) else "DNS", "matcher": {"exact": name}}
            ],
        }
    if options.client_cert:
        context["tls_certificates"] = [
            {
                "certificate_chain": {"filename": options.client_cert},
                "private_key": {"filename": options.client_key or options.client_cert},
            }
        ]
    message = typed(
        "envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext",
        common_tls_context=context,
        **({} if is_ip(name) else {"sni": name}),
    )
    return {"name": "tls", "typed_config": message}


def _ca_file(options: TlsOptions) -> str:
    if options.ca_path:
        raise ConfigurationError("Envoy reads one file of CA certificates: set RAFTREG_CACERT")
    found = options.ca_file or ssl.get_default_verify_paths().cafile
    if not found:
        raise ConfigurationError("this system has no file of CA certificates: set RAFTREG_CACERT")
    return found
