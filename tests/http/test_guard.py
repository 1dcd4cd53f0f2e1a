"""The guard against requests by web pages."""

import pytest

from raftreg.http.guard import Guard

GUARD = Guard(
    names=("host-1.corp.example", "", "Server-2.Corp.Example."),
    domains=("consul", ""),
    allowed_hosts=("registry.example", "*.apps.example"),
    allowed_origins=("https://ui.example", "http://Tools.example:8080/"),
)


@pytest.mark.parametrize(
    "host",
    [
        "",
        "127.0.0.1",
        "127.0.0.1:8500",
        "10.0.0.7:8500",
        "[::1]",
        "[fe80::1]:8500",
        "::1",
        "localhost:8500",
        "LOCALHOST",
        "app.localhost:8500",
        "localhost.localdomain",
        "Host.Docker.Internal.:8500",
        "host.containers.internal:8500",
        "consul:8500",
        "raftreg",
        "host-1.corp.example:8500",
        "host-1.corp.example.",
        "server-2.corp.example",
        "consul.service.consul:8500",
        "registry.example",
        "a.apps.example:80",
        "a.b.apps.example",
    ],
)
def test_own_names_are_known(host: str) -> None:
    """Addresses, loopback names, names without a dot, and what settings name."""
    assert GUARD.knows_host(host)


@pytest.mark.parametrize(
    "host",
    [
        "other.example",
        "host.docker.internal.other.example",
        "other.example:8500",
        "apps.example",
        "evilapps.example",
        "registry.example.evil.example",
        "consul.evil.example",
        "notconsul.evil",
        "127.0.0.1.evil.example",
        "127.0.0.1.evil.example:8500",
        "localhost.evil.example",
        "[evil.example]",
        "a:b:c.example",
    ],
)
def test_other_names_are_not(host: str) -> None:
    """A page can have any name in the public DNS, and names that only look like ours."""
    assert not GUARD.knows_host(host)


@pytest.mark.parametrize(
    ("host", "origin", "site", "allowed"),
    [
        ("10.0.0.7:8500", "", "", True),
        ("10.0.0.7:8500", "http://10.0.0.7:8500", "", True),
        ("registry.example", "https://registry.example", "", True),
        ("registry.example:443", "https://registry.example", "", True),
        ("registry.example", "http://registry.example:80", "", True),
        ("[::1]:8500", "http://[::1]:8500", "", True),
        ("10.0.0.7:8500", "http://other.example", "same-origin", True),
        ("10.0.0.7:8500", "", "none", True),
        ("10.0.0.7:8500", "https://ui.example", "cross-site", True),
        ("10.0.0.7:8500", "http://tools.example:8080", "", True),
        ("10.0.0.7:8500", "http://other.example", "", False),
        ("10.0.0.7:8500", "http://10.0.0.7:3000", "", False),
        ("10.0.0.7:8500", "http://10.0.0.7", "", False),
        ("10.0.0.7:8500", "null", "", False),
        ("10.0.0.7:8500", "http://10.0.0.7:port", "", False),
        ("10.0.0.7:8500", "http://10.0.0.7:8500", "same-site", False),
        ("10.0.0.7:8500", "", "cross-site", False),
        ("10.0.0.7:8500", "http://ui.example", "", False),
        ("", "http://other.example", "", False),
    ],
)
def test_changes_by_pages_of_other_sites(host: str, origin: str, site: str, allowed: bool) -> None:
    """`Sec-Fetch-Site` decides where there is one, else `Origin`; allowed origins always may."""
    assert GUARD.allows_change(host, origin, site) is allowed


def test_refusals_name_the_setting_and_hold_no_markup() -> None:
    """Texts of clients are shortened and can't end the quotation."""
    assert GUARD.host_refusal("Other.Example:8500") == (
        'Host "other.example" is not a name of this server: use its IP address, '
        "or add the name to http.allowed_hosts"
    )
    assert GUARD.origin_refusal("http://a.example") == (
        'Origin "http://a.example" may not change anything here: add it to http.allowed_origins'
    )
    assert GUARD.origin_refusal("").startswith("A web page of another site may not change")
    assert '"??' in GUARD.origin_refusal('"\n' + "x" * 1000)
    assert len(GUARD.origin_refusal("x" * 1000)) < 200
