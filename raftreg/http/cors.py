"""CORS: lets web pages of allowed sites read responses and send changes.

Before a page sends a PUT to another site, the browser asks that site for permission, and it hides
responses that do not name the page's site (https://fetch.spec.whatwg.org/#http-cors-protocol).
"""

from aiohttp import web

from raftreg.http.reply import Reply, header

_PREFLIGHT_KEPT_S = 600
#: Header fields of a preflight request, each with the field of the response that grants it.
_GRANTS = (
    ("Access-Control-Request-Method", "Access-Control-Allow-Methods"),
    ("Access-Control-Request-Headers", "Access-Control-Allow-Headers"),
)


def is_preflight(request: web.BaseRequest) -> bool:
    """Return whether a browser asks for permission."""
    return request.method == "OPTIONS" and "Access-Control-Request-Method" in request.headers


def preflight_answer(request: web.BaseRequest) -> web.Response:
    """Permit everything that the browser asks for. `share` adds the site."""
    headers = {"Access-Control-Max-Age": str(_PREFLIGHT_KEPT_S)}
    for request_field, response_field in _GRANTS:
        if request_field in request.headers:
            headers[response_field] = request.headers[request_field]
    return web.Response(status=204, headers=headers)


def share(response: web.StreamResponse, origin: str) -> None:
    """Let pages of a site read a response. No effect after its head has been sent."""
    fields = {
        "Access-Control-Allow-Origin": origin,
        "Access-Control-Expose-Headers": "*",
        "Vary": "Accept-Encoding, Origin",
    }
    if isinstance(response, Reply):
        response.head += b"".join(header(name, value) for name, value in fields.items())
    else:
        response.headers.update(fields)
