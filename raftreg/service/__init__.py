"""raftreg inside a Python web application, which keeps its framework and its HTTP client.

`register` registers the application. `raftreg.service.httpx` and `raftreg.service.requests` call
other services. See docs/guides/python-services.md.
"""

from raftreg.model import Status
from raftreg.service.application import register

__all__ = ["Status", "register"]
