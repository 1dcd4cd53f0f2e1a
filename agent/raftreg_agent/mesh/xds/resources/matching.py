"""Conditions on requests for Envoy, with the meaning that they have in `raftreg.mesh.match`."""

from collections.abc import Iterable, Sequence
from typing import Any, Final

from raftreg.core.config.entries.access import HTTPPermission
from raftreg.core.config.entries.common import HeaderMatch, QueryMatch
from raftreg.core.config.entries.routing import RouteHTTPMatch
from raftreg_agent.mesh.xds.resources.messages import Json, raw_path

_KINDS: Final = ("Exact", "Prefix", "Suffix", "Contains")


def route_match(match: RouteHTTPMatch, methods: Iterable[str]) -> Json:
    """Build the match of a route.

    Args:
        match: Conditions of the route; its methods are not used.
        methods: Methods to match; empty for all.
    """
    made: Json = {**_path(match)}
    if match.get("CaseInsensitive"):
        made["case_sensitive"] = False
    headers = [header_matcher(each) for each in match.get("Header", ())]
    wanted = sorted(methods)
    if wanted:
        headers.append({"name": ":method", "string_match": one_of(wanted)})
    if headers:
        made["headers"] = headers
    if params := match.get("QueryParam", ()):
        made["query_parameters"] = [_query(each) for each in params]
    return made


def header_matcher(match: HeaderMatch) -> Json:
    """Match a header. A missing header never matches a condition on its value."""
    made: Json = {"name": match.get("Name", ""), "invert_match": bool(match.get("Invert"))}
    if match.get("Present"):
        return {**made, "present_match": True}
    return {**made, "string_match": value_matcher(match)}


def value_matcher(match: HeaderMatch) -> Json:
    """Match the value of a header by the one condition that is set, `Present` aside."""
    if regex := match.get("Regex"):
        return {"safe_regex": {"regex": regex}}
    found: dict[str, Any] = {**match}
    kind = next(kind for kind in _KINDS if found.get(kind))
    made: Json = {kind.lower(): found[kind]}
    if match.get("IgnoreCase"):
        made["ignore_case"] = True
    return made


def path_matcher(match: HTTPPermission) -> Json | None:
    """Match a decoded path; None matches all."""
    if exact := match.get("PathExact"):
        return {"exact": exact}
    if (prefix := match.get("PathPrefix")) and prefix != "/":
        return {"prefix": prefix}
    if regex := match.get("PathRegex"):
        return {"safe_regex": {"regex": regex}}
    return None


def one_of(texts: Sequence[str]) -> Json:
    """Match any of these texts, which contain no special characters of regular expressions."""
    if len(texts) == 1:
        return {"exact": texts[0]}
    return {"safe_regex": {"regex": "|".join(texts)}}


def _path(match: RouteHTTPMatch) -> Json:
    if exact := match.get("PathExact"):
        return {"path": raw_path(exact)}
    if regex := match.get("PathRegex"):
        return {"safe_regex": {"regex": regex}}
    return {"prefix": raw_path(match.get("PathPrefix") or "/")}


def _query(match: QueryMatch) -> Json:
    name = match.get("Name", "")
    if match.get("Present"):
        return {"name": name, "present_match": True}
    if regex := match.get("Regex"):
        return {"name": name, "string_match": {"safe_regex": {"regex": regex}}}
    return {"name": name, "string_match": {"exact": match.get("Exact", "")}}
