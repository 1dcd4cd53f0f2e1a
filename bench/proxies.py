"""Other proxies in front of one backend, for comparison with the sidecar.

Each is configured for speed according to its manual: connections to the backend are kept, and no
request is logged. Each has one worker thread, because a sidecar of raftreg has one process. Envoy
is also measured with its default, a worker per core, since that makes a difference on two cores.
"""

import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from string import Template

import msgspec

from raftreg.errors import ConfigurationError
from raftreg_cli.envoy.binary import find_envoy

VERSION_S_MAX = 20.0
BODY_BYTES = 1024

_NGINX = """\
daemon off;
worker_processes 1;
pid $directory/nginx.pid;
error_log stderr error;
events { worker_connections 4096; }
http {
  access_log off;
  keepalive_requests 1000000000;
  client_body_temp_path $directory;
  proxy_temp_path $directory;
  fastcgi_temp_path $directory;
  uwsgi_temp_path $directory;
  scgi_temp_path $directory;
  $inside
}
"""
# https://nginx.org/en/docs/http/ngx_http_upstream_module.html#keepalive
_NGINX_PROXY = """\
upstream backend { server $backend; keepalive 256; keepalive_requests 1000000000; }
  server {
    listen $listen;
    location / {
      proxy_pass http://backend;
      proxy_http_version 1.1;
      proxy_set_header Connection "";
    }
  }"""
_NGINX_BACKEND = f"""\
server {{
    listen $listen;
    location / {{ default_type text/plain; return 200 "{"x" * BODY_BYTES}"; }}
  }}"""
# https://docs.haproxy.org/2.6/configuration.html#4-http-reuse
_HAPROXY = """\
global
  nbthread 1
  maxconn 4096
defaults
  mode http
  timeout connect 5s
  timeout client 1m
  timeout server 1m
  http-reuse always
frontend proxy
  bind $listen
  default_backend backend
backend backend
  server one $backend
"""
# https://www.envoyproxy.io/docs/envoy/latest/start/quick-start/configuration-static
_ENVOY = """\
static_resources:
  listeners:
  - address: {socket_address: {address: $listen_host, port_value: $listen_port}}
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.\
HttpConnectionManager
          stat_prefix: proxy
          route_config:
            virtual_hosts:
            - name: all
              domains: ["*"]
              routes: [{match: {prefix: /}, route: {cluster: backend}}]
          http_filters:
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
  clusters:
  - name: backend
    type: STATIC
    load_assignment:
      cluster_name: backend
      endpoints:
      - lb_endpoints:
        - endpoint:
            address: {socket_address: {address: $backend_host, port_value: $backend_port}}
"""


class Proxy(msgspec.Struct, frozen=True, kw_only=True):
    """A program that listens, with its configuration and command line.

    Attributes:
        name: Name for the report.
        find: Returns the path of its binary; None if it is not installed.
        version: Option that prints its version.
        file: Name of its configuration file; some programs require a certain extension.
        text: Its configuration; `$listen` and `$backend` are "host:port", there are `…_host` and
            `…_port` of both, and `$directory` is for its files.
        arguments: Arguments of the binary; `$file` is the configuration file.
        variant: Distinguishes it from others with the same name.
    """

    name: str
    find: Callable[[], str | None]
    version: str
    file: str
    text: str
    arguments: tuple[str, ...]
    variant: str = ""

    def command(self, directory: Path, listen: str, backend: str) -> list[str]:
        """Write the configuration file; return the command line."""
        values = {"directory": str(directory), "file": str(directory / self.file)}
        for name, address in (("listen", listen), ("backend", backend)):
            host, _, port = address.rpartition(":")
            values |= {name: address, f"{name}_host": host, f"{name}_port": port}
        text = Template(self.text).substitute(values)
        Path(values["file"]).write_text(text, encoding="utf-8")
        binary = self.find()
        assert binary is not None, "the caller has checked that it is installed"
        return [binary, *(Template(one).substitute(values) for one in self.arguments)]

    def title(self) -> str:
        """Return the name with version and variant."""
        binary = self.find()
        assert binary is not None, "the caller has checked that it is installed"
        told = subprocess.run(
            [binary, self.version], capture_output=True, timeout=VERSION_S_MAX, check=False
        )
        found = re.search(rb"\d+\.\d+\.\d+", told.stdout + told.stderr)
        version = f" {found[0].decode()}" if found else ""
        return f"{self.name}{version}{self.variant and f', {self.variant}'}"


def _on_path(name: str) -> Callable[[], str | None]:
    return lambda: shutil.which(name)


def _envoy_binary() -> str | None:
    """Return the path of Envoy, from the search path or the extra `envoy`; None if it is
    missing.
    """
    try:
        return find_envoy()
    except ConfigurationError:
        return None


def _nginx(inside: str) -> Proxy:
    """Return nginx, with the settings `inside` for its upstream."""
    return Proxy(
        name="nginx",
        find=_on_path("nginx"),
        version="-v",
        file="nginx.conf",
        text=_NGINX.replace("$inside", inside),
        arguments=("-e", "stderr", "-c", "$file"),
    )


def _envoy(*arguments: str, variant: str = "") -> Proxy:
    """Return Envoy with these additional arguments. `variant` tells the results apart."""
    return Proxy(
        name="Envoy",
        find=_envoy_binary,
        version="--version",
        file="envoy.yaml",
        text=_ENVOY,
        arguments=("-c", "$file", "--disable-hot-restart", "-l", "error", *arguments),
        variant=variant,
    )


#: Responds with 1 KiB from memory.
BACKEND = _nginx(_NGINX_BACKEND)
PROXIES = (
    _nginx(_NGINX_PROXY),
    Proxy(
        name="HAProxy",
        find=_on_path("haproxy"),
        version="-v",
        file="haproxy.cfg",
        text=_HAPROXY,
        arguments=("-db", "-f", "$file"),
    ),
    _envoy("--concurrency", "1"),
    _envoy(variant="a worker per core"),
)
