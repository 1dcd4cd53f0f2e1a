"""Which parts of the entries of gateways have an effect. Pure."""

from collections.abc import Mapping
from typing import Any, Final

from raftreg.core.config.entries.gateways import IngressGateway, IngressListener

#: Name of the terminating-gateway entry that `raftreg external add` writes.
EXTERNAL: Final = "external"
#: Key in the `Meta` of an entry that `edge add` wrote: it is a problem if its edge does not run.
EDGE_MARK: Final = "raftreg-edge"


def closed_because(entry: IngressGateway, listener: IngressListener) -> str:
    """Return the reason why an edge does not open a listener; "" if it does."""
    places: list[Mapping[str, Any]] = [entry, listener, *listener.get("Services", ())]
    settings = [place.get("TLS") or {} for place in places]
    if any(each.get("Enabled") or any(each.get("SDS", {}).values()) for each in settings):
        return "it has TLS, and certificates belong to the front proxy"
    if (protocol := listener.get("Protocol", "tcp")) not in ("http", "tcp"):
        return f"an edge speaks http and tcp, not {protocol}"
    return ""
