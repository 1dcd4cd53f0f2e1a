"""`raftreg doctor`: checks this host and its cluster, and says how to fix what is wrong."""

import os
from collections.abc import Sequence
from functools import cache, partial
from pathlib import Path

import click
import msgspec
from click.core import ParameterSource

from raftreg.client.access.client_file import host_directory, read_client_file
from raftreg.client.access.remedies import with_sudo
from raftreg.client.retry import base_url
from raftreg.client.tls import ClientTls, TlsOptions, client_tls
from raftreg.config import AgentSettings, ServerSettings, env_name
from raftreg.config.certificates import client_context
from raftreg_cli.call import Call, with_patient_client
from raftreg_cli.doctor import report, services
from raftreg_cli.doctor.checks import ALL
from raftreg_cli.doctor.collect import collect
from raftreg_cli.doctor.diagnosis import Result, diagnose
from raftreg_cli.doctor.facts import Process, Unknown
from raftreg_cli.doctor.host import settings_of
from raftreg_cli.output import coloured, printable
from raftreg_cli.setup.layout import Layout


@click.command()
@click.option(
    "--config",
    "config_file",
    type=click.Path(path_type=Path),
    envvar="RAFTREG_CONFIG",
    show_envvar=True,
    metavar="FILE",
    help="Settings file of the server or agent of this host, to check it and the files it names.  "
    "[default: for root, the file that `init` or `join` wrote]",
)
@click.option(
    "--services",
    "service",
    is_flag=False,
    flag_value=services.ALL_SERVICES,
    metavar="[SERVICE]",
    help="Check the services instead of this host: all of them, or SERVICE.",
)
@with_patient_client
async def doctor(call: Call, config_file: Path | None, service: str | None) -> int:
    """Check this host for insecure settings and common mistakes, and say how to fix them.

    \b
    raftreg doctor                                         # a running server or agent
    sudo raftreg doctor --config /etc/raftreg/server.toml  # its files, too
    raftreg doctor --services                              # what would not survive a failure

    With --config the process need not run, and address and certificates come from that file. The
    variables in server.env or agent.env beside it count, too. Without a token that may read
    everything, the output says which checks were skipped. Exit code 1 if there is a problem or
    nothing could be checked; warnings leave it at 0.
    """  # noqa: D301  # click reads the \b
    if service is not None:
        return await _check_services(call, service)
    has_data_dir = env_name("data_dir") in os.environ
    if config_file is None and not has_data_dir and (own := _own_settings(call)):
        facts = await collect(call, settings_of(own, os.environ), client_tls(call.tls))
        return _show(call, facts.process, diagnose(facts, ALL))
    has_settings = config_file is not None or has_data_dir
    settings = settings_of(config_file, os.environ) if has_settings else None
    if settings is None or settings.settings is None:
        facts = await collect(call, settings, client_tls(call.tls))
    else:
        tls = _tls_of(settings.settings, call.tls)
        call = _as_in(settings.settings, call, tls)
        async with call.client:
            facts = await collect(call, settings, tls)
    return _show(call, facts.process, diagnose(facts, ALL))


def _own_settings(call: Call) -> Path | None:
    """Return the settings file that `init` or `join` wrote.

    None if there is none, another process is asked, or this user may not read the host's secrets.
    """
    host = read_client_file()
    if call.addresses != (host.http_addr,) or not host.is_owned:
        return None
    layout = Layout.of(host_directory(), writes=False)
    role = layout.role()
    return None if role is None else layout.config / role.settings_file


def _as_in(settings: ServerSettings | AgentSettings, call: Call, tls: ClientTls) -> Call:
    """Return a call with a new client, for the address in the settings unless one was given."""
    addresses = call.addresses
    if click.get_current_context().get_parameter_source("addresses") is ParameterSource.DEFAULT:
        addresses = (base_url(settings.local_http),)
    connect = partial(call.connect, tls=tls)
    return msgspec.structs.replace(
        call, client=connect(addresses), addresses=addresses, connect=connect
    )


def _tls_of(settings: ServerSettings | AgentSettings, given: TlsOptions) -> ClientTls:
    """Return the TLS with which a process calls servers: its CA, its certificate, their name.

    Options and variables take precedence. Files that this user can't read are left out.
    """
    files = settings.tls
    ca_file, own = given.ca_file, (given.client_cert, given.client_key)
    if not (ca_file or given.ca_path) and os.access(files.ca_file, os.R_OK):
        ca_file = files.ca_file
    if not given.client_cert and os.access(files.key_file, os.R_OK):
        own = (files.cert_file, files.key_file)
    context = partial(
        client_context,
        ca_file=ca_file,
        ca_path=given.ca_path,
        cert_file=own[0],
        key_file=own[1],
        verify=given.verify,
        further_names=(f"server.{settings.datacenter}.{settings.dns.domain}",),
    )
    return msgspec.structs.replace(client_tls(given), context=cache(context))


async def _check_services(call: Call, service: str) -> int:
    """Show the findings about all services, or about one."""
    every = service == services.ALL_SERVICES
    found = await call.get("/v1/mesh/findings", **({} if every else {"service": service}))
    names = await call.client.catalog.services()
    return _show(call, Unknown(""), services.results(found, service, names))


def _show(call: Call, process: Process | Unknown, results: Sequence[Result]) -> int:
    """Print the results; return the exit code."""
    code = report.exit_code(results)
    verdict, *rest = (
        printable(with_sudo(line, call.file)) for line in report.lines(process, results)
    )
    if coloured():
        colour = "yellow" if any(each.findings for each in results) else "green"
        verdict = click.style(verdict, fg="red" if code else colour, bold=True)
    call.show(report.shape(process, results), "\n".join((verdict, *rest)))
    return code
