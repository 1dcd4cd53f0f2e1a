"""`raftreg edge print`: the configuration of a front proxy for the edge of this host."""

import os
import re
import shutil
import subprocess
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import click

from raftreg.core.config.entries.mesh_settings import TimeoutSettings
from raftreg.dataplane.http.limits import Limits
from raftreg.mesh.edge import EDGE_ADMIN_PORT, EDGE_PORT, READY_PATH

_CADDY: Final = """\
# Printed by `raftreg edge print caddy`. A further site needs no change here.
{{
{options}	on_demand_tls {{
		# A name gets a certificate only if `raftreg edge add` has listed it.
		ask http://127.0.0.1:{admin_port}/host
	}}
}}

http:// {{
	redir https://{{host}}{redirect_port}{{uri}} 308
}}

https:// {{
	tls {{
		on_demand
	}}
	reverse_proxy 127.0.0.1:{port} {{
		# Hold requests while the edge restarts. Caddy must know that before it connects:
		# version 2.6 loses the body of a request whose connection is refused.
		health_uri {ready_path}
		health_interval 200ms
		lb_try_duration 10s
		lb_try_interval 100ms
		# Repeat only a GET, or a request that was not sent yet.
		lb_retry_match {{
			method GET
		}}
		lb_retry_match {{
			expression `{{http.reverse_proxy.upstream.hostport}} == null`
		}}
		transport http {{
			# Shorter than the edge's notice, so that no request meets a closing connection.
			keepalive 500ms
			compression off
		}}
	}}
}}
"""

_NGINX: Final = """\
# Printed by `raftreg edge print nginx`, for /etc/nginx/conf.d/raftreg-edge.conf.
# It takes all names: remove other default servers, such as /etc/nginx/sites-enabled/default.
upstream raftreg_edge {{
    server 127.0.0.1:{port} max_fails=0;
    keepalive 64;
    # Shorter than the edge's notice, so that no request meets a closing connection.
    keepalive_timeout 500ms;
}}

map $http_upgrade $raftreg_connection {{
    default upgrade;
    "" "";
}}

server {{
    listen {http_port} default_server;
    listen [::]:{http_port} default_server;
    large_client_header_buffers 2 {head_kib}k;
    return 308 https://$host{redirect_port}$request_uri;
}}

server {{
    listen {https_port} ssl{old_http2} default_server;
    listen [::]:{https_port} ssl{old_http2} default_server;
    {new_http2}
    ssl_certificate "{cert_file}";
    ssl_certificate_key "{key_file}";
    ssl_protocols TLSv1.2 TLSv1.3;
    # The edge decides which requests are valid, and removes forged headers in any spelling.
    client_max_body_size 0;
    large_client_header_buffers 2 {head_kib}k;
    underscores_in_headers on;
    ignore_invalid_headers off;

    location / {{
        proxy_pass http://raftreg_edge;
        proxy_http_version 1.1;
        proxy_set_header Host $host{redirect_port};
        proxy_set_header X-Forwarded-For $remote_addr;
        proxy_set_header X-Forwarded-Host $host{redirect_port};
        proxy_set_header X-Forwarded-Proto $scheme;
        proxy_set_header Upgrade $http_upgrade;
        proxy_set_header Connection $raftreg_connection;
        proxy_buffering off;
        proxy_request_buffering off;
        # The head of a response must fit into one buffer. nginx checks the other sizes against it.
        proxy_buffer_size {head_kib}k;
        proxy_buffers 4 {head_kib}k;
        proxy_busy_buffers_size {head_kib}k;
        proxy_temp_file_write_size {head_kib}k;
        # The timeouts of the services apply.
        proxy_read_timeout 1d;
        proxy_send_timeout 1d;
        # For a customer that stops reading: the default of Timeouts.Idle.
        send_timeout {idle_s}s;
    }}
}}
"""
_HTTP_PORT: Final = 80
_HTTPS_PORT: Final = 443
#: The largest head that the edge accepts, with room for the headers that it adds.
_HEAD_KIB: Final = Limits().head_bytes_max // 1024 + 4


def _text(value: str) -> str:
    """Refuse a value that a front proxy would not read as text, even between quotes."""
    if not value or not value.isprintable() or re.search(r'["\\${}]', value):
        raise ValueError(f'{value!r} is empty, or has a control character or one of " \\ $ {{ }}')
    return value


def _path(value: str) -> str:
    if not value.startswith("/"):
        raise ValueError(f"{value!r} is no absolute path")
    return _text(value)


def _url(value: str) -> str:
    if not re.fullmatch(r"https://[^/\s]+\S*", value):
        raise ValueError(f"{value!r} is no URL like https://ca.example/directory")
    return _text(value)


def _port_option(name: str, default: int, about: str) -> Callable[..., Callable[..., None]]:
    kind = click.IntRange(1, 65535)
    return click.option(
        name, type=kind, default=default, show_default=True, metavar="PORT", help=about
    )


_port = _port_option("--port", EDGE_PORT, "HTTP port of the edge.")
_http_port = _port_option("--http-port", _HTTP_PORT, "Public port that redirects to HTTPS.")
_https_port = _port_option("--https-port", _HTTPS_PORT, "Public port for HTTPS.")


def _ports(port: int, http_port: int, https_port: int, admin_port: int) -> dict[str, object]:
    """Return the values that both files have. Raises `click.UsageError` if ports are equal."""
    if len({port, http_port, https_port, admin_port}) < 4:
        raise click.UsageError(
            f"--port, --http-port, --https-port and the admin port ({admin_port}) must all differ"
        )
    return {
        "port": port,
        "http_port": http_port,
        "https_port": https_port,
        "admin_port": admin_port,
        "redirect_port": "" if https_port == _HTTPS_PORT else f":{https_port}",
    }


def _nginx_version() -> tuple[int, ...]:
    """Return the version of the nginx on this host; empty if it is unknown."""
    folders = os.pathsep.join((*os.get_exec_path(), "/usr/sbin"))
    if program := shutil.which("nginx", path=folders):
        with suppress(OSError, subprocess.SubprocessError):
            done = subprocess.run([program, "-v"], capture_output=True, timeout=10, check=True)
            return tuple(map(int, re.findall(rb"[0-9]+", done.stderr)[:3]))
    return ()


@click.group("print")
def print_() -> None:
    """Print the configuration of a front proxy for the edge of this host."""


@print_.command()
@_port
@_port_option("--admin-port", EDGE_ADMIN_PORT, "Admin port of the edge.")
@_http_port
@_https_port
@click.option("--email", type=_text, metavar="ADDRESS", help="Contact address for the CA.")
@click.option("--acme-url", type=_url, metavar="URL", help="ACME directory of your own CA.")
@click.option("--acme-ca", type=_path, metavar="FILE", help="Root certificate for --acme-url.")
def caddy(email: str | None, acme_url: str | None, acme_ca: str | None, **ports: int) -> None:
    """Print a Caddyfile that gets a certificate for each listed host.

    \b
    raftreg edge print caddy | sudo tee /etc/caddy/Caddyfile && sudo systemctl reload caddy
    """  # noqa: D301  # click reads the \b
    if acme_ca and not acme_url:
        raise click.UsageError("--acme-ca needs --acme-url")
    options = {
        "http_port": ports["http_port"] != _HTTP_PORT and ports["http_port"],
        "https_port": ports["https_port"] != _HTTPS_PORT and ports["https_port"],
        "email": email and f'"{email}"',
    }
    lines = [f"{name} {value}" for name, value in options.items() if value]
    if acme_url:  # with `acme_ca`, Caddy would keep a public CA as its fallback
        roots = [f'\ttrusted_roots "{acme_ca}"'] if acme_ca else []
        lines += ["cert_issuer acme {", f'\tdir "{acme_url}"', *roots, "}"]
    text = "".join(f"\t{line}\n" for line in lines)
    click.echo(_CADDY.format(options=text, ready_path=READY_PATH, **_ports(**ports)), nl=False)


@print_.command()
@_port
@_http_port
@_https_port
@click.option(
    "--cert-file",
    type=_path,
    default="/etc/ssl/edge/fullchain.pem",
    show_default=True,
    metavar="FILE",
    help="Certificate for all hosts, with its chain.",
)
@click.option(
    "--key-file",
    type=_path,
    default="/etc/ssl/edge/privkey.pem",
    show_default=True,
    metavar="FILE",
    help="Key of the certificate.",
)
def nginx(cert_file: str, key_file: str, **ports: int) -> None:
    """Print a file for nginx's conf.d that uses your own certificate.

    \b
    raftreg edge print nginx | sudo tee /etc/nginx/conf.d/raftreg-edge.conf
    """  # noqa: D301  # click reads the \b
    values = _ports(admin_port=EDGE_ADMIN_PORT, **ports)
    # Older versions refuse the new form of HTTP/2. Newer ones take the old form, with a warning.
    if _nginx_version() >= (1, 25, 1):
        values |= {"old_http2": "", "new_http2": "http2 on;  # needs nginx 1.25.1 or newer"}
    else:
        values |= {"old_http2": " http2", "new_http2": "# With nginx 1.25.1 or newer, print again."}
    values |= {"head_kib": _HEAD_KIB, "idle_s": int(TimeoutSettings().idle_s)}
    click.echo(_NGINX.format(cert_file=cert_file, key_file=key_file, **values), nl=False)
