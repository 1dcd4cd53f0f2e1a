"""Reads from the annotations of a Service how it is exported. Pure.

The names are those of Consul's catalog sync:
https://developer.hashicorp.com/consul/docs/k8s/service-sync
"""

import re
from typing import Final, NamedTuple

from raftreg.errors import InvalidRequest
from raftreg.model import SERVER_SERVICE
from raftreg.schema.catalog.proxies import SIDECAR_SUFFIX
from raftreg.schema.fields import PORT_MAX, meta_of
from raftreg_cli.batches import json_bytes
from raftreg_cli.kubernetes.objects import CONSUL, IMPORT, OWN, Port, Service

SYNC: Final = f"{CONSUL}service-sync"
NAME: Final = f"{CONSUL}service-name"
PORT: Final = f"{CONSUL}service-port"
TAGS: Final = f"{CONSUL}service-tags"
META: Final = f"{CONSUL}service-meta-"
FURTHER_PORT: Final = f"{OWN}port-"
#: Metadata of each instance, which tells its Service.
NAMESPACE_META: Final = "external-k8s-ns"
SERVICE_META: Final = "external-k8s-service"

#: Each instance has a copy of tags and metadata, and all instances must fit in one response.
_DETAILS_BYTES_MAX: Final = 4_096
_FURTHER_PORTS_MAX: Final = 16
_RESERVED_META: Final = ("raftreg-", "consul-", "external-k8s-", "external-source")
_BOOLEANS: Final = {"true": True, "t": True, "1": True, "false": False, "f": False, "0": False}
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,254}")
_NUMBER: Final = re.compile(r"[1-9][0-9]{0,4}")
_TAG_SEPARATOR: Final = re.compile(r"(?<!\\),")


class Export(NamedTuple):
    """A service of the registry that a Service provides.

    Attributes:
        port: A port of the Service; or a number that is used as it is, 0 for no port.
    """

    name: str
    port: Port | int
    tags: tuple[str, ...]
    meta: dict[str, str]


def exports_of(service: Service, *, by_default: bool) -> list[Export]:
    """Return the exports of a Service; none if it is not chosen.

    Args:
        service: The Service.
        by_default: A Service without `service-sync` is chosen.

    Raises:
        InvalidRequest: An annotation is wrong. The text names it.
    """
    given = service.metadata.annotations
    if not _is_chosen(service, by_default=by_default):
        return []
    tags, meta = _tags(given.get(TAGS, "")), _meta(service)
    if json_bytes((tags, meta)) > _DETAILS_BYTES_MAX:
        raise InvalidRequest(f"{TAGS} and {META}* have more than {_DETAILS_BYTES_MAX} bytes")
    further = sorted(key for key in given if key.startswith(FURTHER_PORT))
    if len(further) > _FURTHER_PORTS_MAX:
        raise InvalidRequest(f"{FURTHER_PORT}*: there are more than {_FURTHER_PORTS_MAX}")
    name = given.get(NAME, default_name(service))
    found = [Export(_exported(name, NAME), _port(service, given.get(PORT), PORT), tags, meta)]
    for key in further:
        port = _port(service, key.removeprefix(FURTHER_PORT), key)
        found.append(Export(_exported(given[key], key), port, tags, meta))
    return found


def default_name(service: Service) -> str:
    """Return the name of an export without `service-name`."""
    return f"{service.metadata.name}-{service.metadata.namespace}"


def service_name(text: str, annotation: str) -> str:
    """Return the name of a service in an annotation. Raises `InvalidRequest` if it is invalid."""
    if not _NAME.fullmatch(text.strip()):
        raise InvalidRequest(
            f"{annotation}: {text[:64]!r} must be 1 to 255 letters, digits, '-', '_' or '.'"
        )
    return text.strip()


def unknown(service: Service) -> list[str]:
    """Return the annotations with raftreg's prefix that have no meaning."""
    own = (key for key in service.metadata.annotations if key.startswith(OWN))
    return [key for key in own if key != IMPORT and not key.startswith(FURTHER_PORT)]


def _is_chosen(service: Service, *, by_default: bool) -> bool:
    text = service.metadata.annotations.get(SYNC)
    is_alias = service.spec.type == "ExternalName"
    if text is None:
        return by_default and not is_alias and IMPORT not in service.metadata.annotations
    chosen = _BOOLEANS.get(text.strip().lower())
    if chosen is None:
        raise InvalidRequest(f"{SYNC}: {text[:64]!r} is neither true nor false")
    if chosen and is_alias:
        raise InvalidRequest(f"{SYNC}: a Service of type ExternalName has no endpoints")
    return chosen


def _exported(text: str, annotation: str) -> str:
    name = service_name(text, annotation)
    if name.lower() == SERVER_SERVICE or name.lower().endswith(SIDECAR_SUFFIX):
        raise InvalidRequest(f"{annotation}: {name!r} is reserved for servers or sidecars")
    return name


def _port(service: Service, text: str | None, annotation: str) -> Port | int:
    """Return the port with a name or number; for None the first port."""
    ports = service.spec.ports
    if text is None:
        return ports[0] if ports else 0
    text = text.strip()
    for port in ports:
        if text in (port.name, str(port.port)):
            return port
    if _NUMBER.fullmatch(text) and int(text) <= PORT_MAX and service.spec.type != "NodePort":
        return int(text)
    raise InvalidRequest(f"{annotation}: the Service has no port {text[:64]!r}")


def _tags(text: str) -> tuple[str, ...]:
    """Return "k8s" and the tags of a list. A backslash keeps a comma in its tag."""
    given = (part.replace("\\,", ",").strip() for part in _TAG_SEPARATOR.split(text))
    return tuple(dict.fromkeys(("k8s", *filter(None, given))))


def _meta(service: Service) -> dict[str, str]:
    given = service.metadata.annotations.items()
    meta = {key.removeprefix(META): value for key, value in given if key.startswith(META)}
    for key in meta:
        if key.lower().startswith(_RESERVED_META):
            raise InvalidRequest(f"{META}{key}: this key is reserved")
    namespace, name = service.key
    meta |= {"external-source": "kubernetes", NAMESPACE_META: namespace, SERVICE_META: name}
    try:
        return meta_of(meta, "Service")
    except InvalidRequest as error:
        raise InvalidRequest(f"{META}*: {error.message}") from None
