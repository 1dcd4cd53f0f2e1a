"""GET /ui/: the files of the web page, which servers and agents serve alike.

The files hold no data. The page reads the HTTP API with the token of its user, so the routes need
no permission. All addresses in the page are relative, so it works behind a proxy that adds a prefix
to the path.

The browser asks for `index.html` each time. This file names the others below a folder that changes
with their content, `/ui/VERSION/app.js`. So the browser keeps them, and does not mix two versions.
"""

import gzip
import hashlib
import re
from functools import cached_property
from importlib.resources import files
from importlib.resources.abc import Traversable
from typing import Final

from aiohttp import web

from raftreg.http.access.permissions import PUBLIC
from raftreg.http.error_responses import path_not_found, text_response
from raftreg.http.operation import undocumented
from raftreg.http.reply import wants_gzip

INDEX: Final = "index.html"
_VERSION_CHARS: Final = 16
_VERSION: Final = re.compile(f"[0-9a-f]{{{_VERSION_CHARS}}}")
_KEEP: Final = "max-age=31536000, immutable"
#: Types by the ending of a name. Other files, such as licences, are not served.
_TYPES: Final = {
    "html": "text/html; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "svg": "image/svg+xml",
}
#: The browser runs and loads only files of this server, and no other site can show the page.
SECURITY_HEADERS: Final = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
        "connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
        "require-trusted-types-for 'script'; trusted-types 'none'"
    ),
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
}


class PageFile:
    """A file of the page.

    Args:
        body: Its content.
        kind: Its Content-Type.
    """

    def __init__(self, body: bytes, kind: str) -> None:
        self.body = body
        self.headers = {
            **SECURITY_HEADERS,
            "Content-Type": kind,
            "ETag": f'W/"{hashlib.sha256(body).hexdigest()[:32]}"',
            "Vary": "Accept-Encoding",
        }

    @cached_property
    def packed(self) -> bytes:
        """The content, compressed once, and so at the best level."""
        return gzip.compress(self.body, mtime=0)


class PageFiles(dict[str, PageFile]):
    """All files of the page, by their path below `/ui/`.

    Attributes:
        version: Changes with the content of any file.
    """

    def __init__(self) -> None:
        super().__init__(_read(files("raftreg.http.ui") / "static", ""))
        content = b"".join(self[name].body for name in sorted(self))
        self.version = hashlib.sha256(content).hexdigest()[:_VERSION_CHARS]
        folder = rb'\1="%b/' % self.version.encode()
        index = re.sub(rb'(href|src)="', folder, self[INDEX].body)
        self[INDEX] = PageFile(index, _TYPES["html"])

    def find(self, path: str) -> tuple[PageFile | None, bool]:
        """Return a file, and whether its address is for this version alone."""
        folder, _, rest = path.partition("/")
        if not _VERSION.fullmatch(folder):
            return self.get(path or INDEX), False
        # A page that was loaded before an upgrade gets the newer files.
        return self.get(rest), folder == self.version


def _read(folder: Traversable, prefix: str) -> list[tuple[str, PageFile]]:
    """Read the files of a folder and of the folders in it."""
    found: list[tuple[str, PageFile]] = []
    for entry in folder.iterdir():
        if entry.is_dir():
            found += _read(entry, f"{prefix}{entry.name}/")
        elif kind := _TYPES.get(entry.name.rpartition(".")[2]):
            found.append((f"{prefix}{entry.name}", PageFile(entry.read_bytes(), kind)))
    return found


def page_routes() -> list[web.RouteDef]:
    """Return the routes of the page."""
    pages = PageFiles()

    @undocumented(needs=PUBLIC)
    async def file(request: web.Request) -> web.Response:
        found, is_fixed = pages.find(request.match_info["file"])
        if found is None:
            return path_not_found()
        headers = found.headers | {"Cache-Control": _KEEP if is_fixed else "no-cache"}
        if headers["ETag"] in request.headers.get("If-None-Match", ""):
            return web.Response(status=304, headers=headers)
        if not wants_gzip(request):
            return web.Response(body=found.body, headers=headers)
        return web.Response(body=found.packed, headers=headers | {"Content-Encoding": "gzip"})

    @undocumented(needs=PUBLIC)
    async def add_slash(_: web.Request) -> web.Response:
        return text_response("", 301, {"Location": "ui/"})

    return [web.get("/ui", add_slash), web.get("/ui/{file:.*}", file)]
