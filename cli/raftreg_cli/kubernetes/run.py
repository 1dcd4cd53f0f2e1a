"""`raftreg kubernetes run`: the registrar's options and its process."""

import asyncio
import os
import re
import ssl
from pathlib import Path
from typing import Any, Final

import aiohttp
import click

from raftreg.client.retry import base_url
from raftreg.client.transport.aiohttp_connector import tcp_connector
from raftreg.config.addresses import join_host_port
from raftreg.config.certificates import client_context
from raftreg.errors import ConfigurationError
from raftreg_cli.call import Call, with_patient_client
from raftreg_cli.kubernetes.api import Kubernetes
from raftreg_cli.kubernetes.registrar import Registrar
from raftreg_cli.kubernetes.rules import node_of
from raftreg_cli.kubernetes.writer import NameTaken, Writer
from raftreg_cli.processes import logs, process

_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
_NAMESPACE: Final = re.compile(r"[a-z0-9][a-z0-9-]{0,62}")
_FILE: Final = click.Path(path_type=Path, exists=True, dir_okay=False)


def _namespaces(ctx: click.Context, param: click.Parameter, names: tuple[str, ...]) -> Any:
    del ctx, param
    if not all(map(_NAMESPACE.fullmatch, names)):
        raise click.BadParameter("it must be 1 to 63 lowercase letters, digits or hyphens")
    return names


@click.command()
@click.option(
    "--cluster",
    required=True,
    metavar="NAME",
    help="Name of the Kubernetes cluster. Its node in the registry is k8s-NAME.",
)
@click.option("--all", "export_all", is_flag=True, help="Also export unannotated Services.")
@click.option(
    "--namespace",
    "namespaces",
    multiple=True,
    callback=_namespaces,
    metavar="NAME",
    help="Export and import only in this namespace. Repeatable.",
)
@click.option("--kube-addr", metavar="URL", help="API server.  [default: that of this pod]")
@click.option("--kube-ca-file", type=_FILE, metavar="FILE", help="CA of the API server.")
@click.option("--kube-token-file", type=_FILE, metavar="FILE", help="Token for the API server.")
@logs.with_log_options
@with_patient_client
async def run(
    call: Call, /, cluster: str, export_all: bool, namespaces: tuple[str, ...], **kube: Any
) -> None:
    """Export Services to the registry, and import services of the registry, until SIGTERM.

    \b
    raftreg kubernetes run --cluster prod

    Run two replicas for failover: only the one that holds a lock writes. The command waits while
    either side is unreachable. Its instances stay when it exits; `raftreg forget k8s-NAME` removes
    them. Exit code 5 if another cluster has the name.
    """  # noqa: D301  # click reads the \b
    writer = Writer(call.client, node_of(cluster))
    url, tls, token_file = _api_server(**kube)
    # Each namespace has two watches, so the usual limit of connections could block requests.
    connector = tcp_connector(ssl=tls, limit=0)
    async with aiohttp.ClientSession(url, connector=connector) as session:
        kubernetes = Kubernetes(session, token_file)
        registrar = Registrar(writer, kubernetes, namespaces, export_all=export_all)
        with process.stop_on_signals(lambda: None) as stop:
            try:
                async with asyncio.TaskGroup() as group:
                    task = group.create_task(registrar.run())
                    await stop.wait()
                    task.cancel()
            except* NameTaken as errors:
                raise errors.exceptions[0] from None


def _api_server(
    kube_addr: str | None, kube_ca_file: Path | None, kube_token_file: Path | None
) -> tuple[str, ssl.SSLContext, Path | None]:
    """Return URL, TLS and token file of the API server. A pod's token goes only to its cluster."""
    if kube_addr is None:
        host, port = (os.environ.get(f"KUBERNETES_SERVICE_{part}") for part in ("HOST", "PORT"))
        if not host or not port:
            raise ConfigurationError(
                "this is no pod: set --kube-addr, --kube-ca-file and --kube-token-file"
            )
        kube_addr = join_host_port(host, port)
        kube_ca_file = kube_ca_file or _ACCOUNT / "ca.crt"
        kube_token_file = kube_token_file or _ACCOUNT / "token"
    url = base_url(kube_addr, tls=True, https_port=443)
    if not url.startswith("https://"):
        raise ConfigurationError("--kube-addr must be https://HOST:PORT")
    return url, client_context(ca_file=str(kube_ca_file or "")), kube_token_file
