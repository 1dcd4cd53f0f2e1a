"""Paths in their shortest form, as Go's HTTP server requires. Pure.

Consul redirects requests for `//v1/catalog/services` or `/v1/kv/a/../b` to the clean path (Go's
`http.ServeMux`), and programs rely on that.

Unlike in Consul, escaped characters stay unchanged, so `/v1/kv/%2Fa` is the key `/a`. Consul has no
such keys.
"""

from urllib.parse import quote

#: Characters that need no escape in a path (RFC 3986, section 3.3), and the "%" of escapes.
_KEPT = "/%:@!$&'()*+,;=~"


def clean_path(path: str) -> str:
    """Remove empty, "." and ".." segments from a path. A final slash stays.

    Args:
        path: Path as sent, percent-encoded.
    """
    if "//" not in path and "/." not in path:
        return path
    kept: list[str] = []
    for segment in path.split("/"):
        if segment == "..":
            if kept:
                kept.pop()
        elif segment not in {"", "."}:
            kept.append(segment)
    end = "/" if path.endswith("/") and kept else ""
    return f"/{'/'.join(kept)}{end}"


def location(path: str, query: str) -> str:
    """Return the `Location` of a redirect to a clean path. It can't name another host.

    Args:
        path: Clean path, with the escapes of the client.
        query: Query string as sent; "" for none.
    """
    # Browsers read "/\" as "//", which would begin a host name.
    target = quote(path.encode("utf-8", "surrogateescape"), safe=_KEPT)
    if not query:
        return target
    return f"{target}?{quote(query.encode('utf-8', 'surrogateescape'), safe=_KEPT + '?')}"
