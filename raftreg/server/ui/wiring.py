"""Connects the web page and the description of the API to a server."""

from raftreg.http.ui.routes import page_routes
from raftreg.server.context import Context
from raftreg.server.openapi import OpenApi
from raftreg.server.parts import Parts
from raftreg.server.ui.routes import UserInterface
from raftreg.version import build


def setup(context: Context, parts: Parts) -> None:
    """Serve the files of the page, the data that only it reads, and the OpenAPI document."""
    parts.routes(UserInterface(context), OpenApi(build()))
    parts.add_routes(page_routes())
