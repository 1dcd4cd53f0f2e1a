"""Warnings about registrations that are accepted but probably contain a mistake. Pure.

Consul accepts fields without effect and checks with a wrong URL, and programs rely on that. So the
agent accepts them too, and logs and returns these warnings.
"""

from collections.abc import Iterator
from typing import Final

from raftreg.config.url_secrets import shown_url
from raftreg.core.results import quoted
from raftreg.durations import format_duration
from raftreg.schema.catalog.checks import kinds_of
from raftreg.schema.catalog.zones import locality_zone
from raftreg.schema.fields import Fields

_INEFFECTIVE: Final = ("SocketPath",)
_TENANCY: Final = ("Namespace", "Partition")
_DURATIONS: Final = ("Interval", "Timeout", "TTL", "DeregisterCriticalServiceAfter")
#: Numbers count nanoseconds. A duration below a millisecond was probably meant in seconds.
_NANOSECONDS_MIN: Final = 1_000_000


def service_warnings(obj: object) -> list[str]:
    """List the probable mistakes in a service registration, one sentence each.

    Args:
        obj: The decoded JSON object. `service_definition` must have accepted it.
    """
    fields = Fields(obj)
    what = f"service {quoted(fields.text('Name', 'Service'))}"
    warnings = [*_without_effect(fields, what, _INEFFECTIVE)]
    if fields.get("Locality") and not locality_zone(fields):
        warnings.append(f"{what}: Locality has no effect without a valid Zone")
    if len(fields.items("Ports")) > 1:
        warnings.append(f"{what}: of Ports, only the default one is used")
    for item in (fields.get("Check"), *fields.items("Checks")):
        if item:
            warnings += [f"{what}: {warning}" for warning in check_warnings(item, of_service=True)]
    return warnings


def check_warnings(obj: object, *, of_service: bool = False) -> list[str]:
    """List the probable mistakes in a check registration that `check_definition` has accepted."""
    fields = Fields(obj)
    name = fields.text("Name", "CheckID", "ID")
    what = f"check {quoted(name)}" if name else "its check"
    warnings = [*_without_effect(fields, what, ())]
    if fields.get("ServiceName") and not fields.get("ServiceID") and not of_service:
        warnings.append(
            f"{what}: ServiceName has no effect. Without ServiceID the check belongs to the host, "
            "and its failure takes all services of the host out of discovery"
        )
    if len(kinds := kinds_of(fields)) > 1:
        named = ", ".join(kind.value for kind in kinds)
        warnings.append(f"{what}: it has several kinds ({named}); only the first one runs")
    if advice := url_advice(fields.text("HTTP")):
        warnings.append(f"{what}: {advice}")
    for field in _DURATIONS:
        value = fields.get(field)
        if isinstance(value, int | float) and 0 < value < _NANOSECONDS_MIN:
            meant = format_duration(value)
            warnings.append(f'{what}: {field} {value} means nanoseconds; write "{meant}"')
    return warnings


def url_advice(url: str) -> str:
    """Describe the mistake in the URL of an HTTP check; "" for a correct or empty URL."""
    if not url or url.lower().startswith(("http://", "https://")):
        return ""
    url = shown_url(url)
    scheme, found, _ = url.partition("://")
    if found:
        return f"HTTP checks support http:// and https://, not {scheme[:32]}://"
    return f"the URL lacks http:// or https://; did you mean http://{url.lstrip('/')} ?"


def _without_effect(fields: Fields, what: str, names: tuple[str, ...]) -> Iterator[str]:
    """Describe the fields in `names` that are set, and other namespaces than the default one."""
    for name in names:
        if fields.get(name):
            yield f"{what}: {name} has no effect"
    for name in _TENANCY:
        value = fields.get(name)
        if value and value != "default":
            yield f"{what}: {name} has no effect, there is only the default one"
