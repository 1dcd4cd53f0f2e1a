"""Validation of gateways, TCP routes and gateway certificates.

`raftreg.core.config.entry_rules` calls the `check_…` functions with the name and the body of an
entry that matches its type. They raise `BadEntry` for the first broken rule.
"""

from raftreg.core.config.common_rules import HTTP_PROTOCOLS, WILDCARD, require
from raftreg.core.config.entries.gateways import (
    APIGateway,
    IngressGateway,
    IngressListener,
    InlineCertificate,
    TCPRoute,
    TerminatingGateway,
)
from raftreg.core.results import quoted


def check_ingress_gateway(name: str, body: IngressGateway) -> None:
    """Check the body of an ingress-gateway entry."""
    del name
    ports = set()
    for at, listener in enumerate(body.get("Listeners", ())):
        port = listener.get("Port", 0)
        require(port, f"Listeners[{at}].Port is required")
        require(port not in ports, f"Listeners[{at}].Port: port {port} declared on two listeners")
        ports.add(port)
        _ingress_listener(f"Listeners[{at}]", port, listener)


def _ingress_listener(field: str, port: int, listener: IngressListener) -> None:
    """Check the protocol and the services of a listener.

    A TCP listener exposes exactly one service, without "*" and host names.
    """
    where = f"{field}.Services: listener on port {port}: "
    protocol, services = listener.get("Protocol", "tcp"), listener.get("Services", [])
    require(
        protocol == "tcp" or protocol in HTTP_PROTOCOLS,
        f"{field}.Protocol: protocol must be 'tcp', 'http', 'http2', or 'grpc'. '{protocol}' is an "
        f"unsupported protocol on listener on port {port}",
    )
    require(services, f"{field}.Services: No service declared for listener with port {port}")
    require(
        protocol != "tcp" or len(services) == 1,
        f"{where}multiple services per listener are only supported for L7 protocols",
    )
    seen = set()
    for service in services:
        named, hosts = service.get("Name", ""), service.get("Hosts", [])
        require(named, f"{where}Service name cannot be blank")
        require(named not in seen, f"{where}Service {quoted(named)} is declared twice")
        seen.add(named)
        require(
            named != WILDCARD or protocol != "tcp",
            f'{where}Wildcard service name is only valid for protocol = "http", "http2" or "grpc"',
        )
        require(
            not (hosts and named == WILDCARD),
            f"{where}Associating hosts to a wildcard service is not supported",
        )
        require(
            not (hosts and protocol == "tcp"),
            f"{where}Associating hosts to a service is not supported for the tcp protocol",
        )


def check_terminating_gateway(name: str, body: TerminatingGateway) -> None:
    """Check the body of a terminating-gateway entry."""
    del name
    seen = set()
    for at, service in enumerate(body.get("Services", ())):
        named, where = service.get("Name", ""), f"Services[{at}]: "
        require(named, f"{where}Service name cannot be blank.")
        require(named not in seen, f"{where}Service {quoted(named)} was specified more than once")
        seen.add(named)
        require(
            bool(service.get("CertFile")) == bool(service.get("KeyFile")),
            f"{where}Service {quoted(named)} must have both CertFile and KeyFile, or none of them",
        )


def check_api_gateway(name: str, body: APIGateway) -> None:
    """Check the body of an api-gateway entry."""
    del name
    seen: dict[int, str] = {}
    for at, listener in enumerate(body.get("Listeners", ())):
        port, protocol = listener.get("Port", 0), listener.get("Protocol", "http")
        require(port, f"Listeners[{at}].Port must be between 1 and 65535")
        require(
            protocol in ("http", "tcp"),
            f"Listeners[{at}]: unsupported listener protocol {quoted(protocol)}, must be one of "
            "'tcp', or 'http'",
        )
        require(
            seen.setdefault(port, protocol) == protocol,
            f"Listeners[{at}]: port {port} is used with several protocols",
        )


def check_tcp_route(name: str, body: TCPRoute) -> None:
    """Check the body of a tcp-route entry."""
    del name
    for at, parent in enumerate(body.get("Parents", ())):
        require(
            parent.get("Kind", "api-gateway") == "api-gateway",
            f"Parents[{at}].Kind: unsupported parent kind: {quoted(parent.get('Kind', ''))}, "
            "must be 'api-gateway'",
        )


def check_inline_certificate(name: str, body: InlineCertificate) -> None:
    """Check the body of an inline-certificate entry."""
    del name
    # Reads replace the key by a placeholder; writing that back must not overwrite the key.
    require("-----BEGIN" in body.get("PrivateKey", ""), "PrivateKey must be a key in PEM form")
