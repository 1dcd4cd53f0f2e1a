"""The zone of a node or an instance, which is its metadata `zone`. Pure."""

from typing import Final, TypedDict

from raftreg.model import META_PAIRS_MAX, META_VALUE_CHARS_MAX

ZONE: Final = "zone"


class LocalityBody(TypedDict, total=False):
    """Place of a node or an instance. `Zone` becomes its metadata `zone`; `Region` is ignored."""

    Region: str
    Zone: str


def locality_zone(locality: LocalityBody | None) -> str:
    """Return the zone of a registration; "" if it is missing or too long for metadata."""
    zone = locality.get("Zone", "") if locality else ""
    return zone if len(zone) <= META_VALUE_CHARS_MAX else ""


def with_zone(meta: dict[str, str], zone: str) -> dict[str, str]:
    """Return metadata with a zone; unchanged for "", or if they have a zone or are full."""
    return {ZONE: zone} | meta if zone and len(meta) < META_PAIRS_MAX else meta


def sidecar_meta(own: dict[str, str], of_instance: dict[str, str]) -> dict[str, str]:
    """Return the metadata of a sidecar, which inherits the zone and the other pairs separately."""
    if not own:
        return of_instance
    if own.keys() != {ZONE}:
        return with_zone(own, of_instance.get(ZONE, ""))
    merged = of_instance | own
    return merged if len(merged) <= META_PAIRS_MAX else of_instance
