"""Guard against requests that web pages of other sites send from a browser. Pure.

A page in a browser can send requests to every HTTP port that its host can reach. Two checks protect
this API:

* **Host**: by DNS rebinding a page makes its own name resolve to our address, and then counts as
  the same origin. Its requests still have that name in `Host`.
* **Origin**: a page may send simple requests (GET, and POST with a plain body) to other sites. It
  can't read the response, but a POST has an effect. Browsers send the page's site in `Origin`, and
  its relation to ours in `Sec-Fetch-Site` (https://www.w3.org/TR/fetch-metadata/).

Other programs send neither a foreign `Host` nor these fields, so they are not affected.
"""

import socket
from collections.abc import Iterable
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from raftreg.config.addresses import is_address

#: Requests with these methods change nothing (RFC 9110, section 9.2.1).
SAFE_METHODS: Final = frozenset({"GET", "HEAD", "OPTIONS"})
#: Values of `Sec-Fetch-Site` for requests by a page of this site, or by the user.
_OWN_SITES: Final = frozenset({"same-origin", "none"})
#: Names of this host on itself, and in its containers and virtual machines. Public DNS has no
#: domains `internal` and `localdomain`.
_LOCAL_NAMES: Final = frozenset(
    {
        "localhost.localdomain",
        "localhost4.localdomain4",
        "localhost6.localdomain6",
        "host.docker.internal",
        "gateway.docker.internal",
        "host.containers.internal",
        "host.lima.internal",
        "host.minikube.internal",
    }
)
_DEFAULT_PORTS: Final = {"http": 80, "https": 443}
_SHOWN_CHARS_MAX: Final = 80


class Guard:
    """Decides about requests by their header fields.

    Args:
        names: Host names of this process. IP addresses, loopback names, names of the host in its
            containers and names without a dot are known without being listed: no page can be loaded
            from elsewhere under them.
        domains: Domains with only known names, such as the domain of the DNS interface.
        allowed_hosts: Further names; `*.corp.example` stands for all names below `corp.example`.
        allowed_origins: Origins whose pages may send changes, such as `https://ui.corp.example`.

    Attributes:
        origins: The allowed origins in lower case.
    """

    def __init__(
        self,
        names: Iterable[str] = (),
        domains: Iterable[str] = (),
        allowed_hosts: Iterable[str] = (),
        allowed_origins: Iterable[str] = (),
    ) -> None:
        allowed = [name.lower().rstrip(".") for name in allowed_hosts]
        self._names = {name.lower().rstrip(".") for name in (*names, *_LOCAL_NAMES) if name}
        self._names.update(name for name in allowed if not name.startswith("*."))
        self._endings = (
            ".localhost",
            *(f".{domain.lower().strip('.')}" for domain in domains if domain.strip(".")),
            *(name[1:] for name in allowed if name.startswith("*.")),
        )
        self.origins = frozenset(origin.lower().rstrip("/") for origin in allowed_origins)

    def knows_host(self, host: str) -> bool:
        """Return whether `Host` names this process.

        Args:
            host: The field's value, with or without a port. "" is accepted: browsers always send
                one.
        """
        name = host_name(host)
        if "." not in name and ":" not in name:
            return True
        return name in self._names or name.endswith(self._endings) or is_address(name)

    def allows_change(self, host: str, origin: str, site: str) -> bool:
        """Return whether a request that may change data was not sent by a page of another site.

        Args:
            host: `Host`; "" if missing.
            origin: `Origin`; "" if missing.
            site: `Sec-Fetch-Site`; "" if missing.
        """
        if self.trusts(origin):
            return True
        if site:
            return site.lower() in _OWN_SITES
        return not origin or _is_same(origin, host)

    def trusts(self, origin: str) -> bool:
        """Return whether pages of this origin may use the API."""
        return origin.lower() in self.origins

    def host_refusal(self, host: str) -> str:
        """Return the response text for an unknown `Host`."""
        return (
            f'Host "{_shown(host_name(host))}" is not a name of this server: use its IP address, '
            "or add the name to http.allowed_hosts"
        )

    def origin_refusal(self, origin: str) -> str:
        """Return the response text for a change by a page of another site."""
        page = f'Origin "{_shown(origin)}"' if origin else "A web page of another site"
        return f"{page} may not change anything here: add it to http.allowed_origins"


def host_name(host: str) -> str:
    """Return the name in `Host`, in lower case, without port, brackets and final dot."""
    text = host.strip().lower()
    if text.startswith("["):
        return text[1:].partition("]")[0]
    name, colon, port = text.rpartition(":")
    if colon and ":" not in name and (port.isdigit() or not port):
        text = name
    return text.rstrip(".")


def _is_same(origin: str, host: str) -> bool:
    """Return whether `Origin` names the host and port that the request was sent to."""
    try:
        parts = urlsplit(origin)
        named = urlsplit(f"//{host}")
        default = _DEFAULT_PORTS.get(parts.scheme)
        if parts.hostname is None or default is None:
            return False
        return (parts.hostname, parts.port or default) == (named.hostname, named.port or default)
    except ValueError:
        return False


def _shown(text: str) -> str:
    """Return a short and printable form of a client's text, for an error."""
    return "".join(c if c.isprintable() and c != '"' else "?" for c in text[:_SHOWN_CHARS_MAX])


def host_names(hosts_file: Path = Path("/etc/hosts")) -> set[str]:
    """Return the names of this host, without a DNS query.

    Debian has the full name of a host beside 127.0.1.1 in /etc/hosts, so programs on the host use
    that name on connections to a loopback address.

    Args:
        hosts_file: See hosts(5). A file that can't be read is ignored.
    """
    own = socket.gethostname().lower()
    found = {own}
    try:
        lines = hosts_file.read_text(encoding="utf-8", errors="replace").lower().splitlines()
    except OSError:
        return found
    for line in lines:
        names = line.partition("#")[0].split()[1:]
        if own in names:
            found.update(names)
    return found
