"""Command `raftreg template`."""

import importlib.util
import os
from pathlib import Path
from random import SystemRandom

import click

from raftreg.errors import ConfigurationError
from raftreg.runtime.extras import install_command
from raftreg_cli.call import Call, in_datacenter, with_patient_client
from raftreg_cli.harms import harmless
from raftreg_cli.processes import logs, process
from raftreg_cli.template import spec as specs
from raftreg_cli.template.spec import Plan


@click.command()
@click.option(
    "--template",
    "templates",
    multiple=True,
    metavar="IN:OUT[:COMMAND]",
    help="Template, target file, and a command to run after a change. Repeatable.",
)
@click.option(
    "--config",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="TOML file that lists templates.",
)
@click.option(
    "--check",
    default="",
    metavar="COMMAND",
    help="Command that must succeed before a file is replaced. {} is the path of the new text.",
)
@click.option(
    "--wait",
    "wait_text",
    default="",
    metavar="MIN[:MAX]",
    help="Render after MIN has passed without a change, but after MAX at the latest.  [default: "
    "100ms:1s]",
)
@click.option("--once", is_flag=True, help="Write each file once and exit.")
@click.option("--dry", is_flag=True, help="Print the texts instead of writing files.")
@click.option(
    "--log-level",
    type=click.Choice(["debug", "info", "warning", "error"]),
    default="info",
    show_default=True,
    help="Lowest level of log lines on stderr.",
)
@harmless
@in_datacenter
@with_patient_client
async def template(
    call: Call,
    templates: tuple[str, ...],
    config: Path | None,
    check: str,
    wait_text: str,
    once: bool,
    dry: bool,
    log_level: str,
) -> int:
    """Render templates from registry data, and render them again after each change.

    \b
    raftreg template --template 'nginx.j2:/etc/nginx/nginx.conf:nginx -s reload'

    Templates are Jinja2, with these functions: services(), service(NAME, passing=, tag=, near=),
    nodes(), kv(KEY, DEFAULT), kv_tree(PREFIX), env(NAME, DEFAULT). A file is replaced atomically,
    only if its text differs, and keeps its mode and owner. A file that is mounted by itself is
    overwritten instead. Then the command runs, without a shell, until it succeeds. While the
    registry can't be reached, the files do not change. A result that is empty because the token may
    not read it is never rendered; --once then exits with 3.

    \b
    {% for s in service("web") %}
    server {{ s.address }}:{{ s.port }};
    {% endfor %}

    An instance also has id, name, tags, meta, weight, status, node and node_address.

    SIGHUP reloads the templates and the TOML file.
    """  # noqa: D301  # click reads the \b
    if importlib.util.find_spec("jinja2") is None:
        raise ConfigurationError(
            f"raftreg template needs Jinja2, which is not installed: {install_command('template')}"
        )
    from raftreg_cli.template.loop import Loop  # noqa: PLC0415  # needs the extra `template`

    def plan() -> Plan:
        found = specs.from_options(templates, check)
        waited = specs.wait(wait_text, "--wait") if wait_text else None
        if config is not None:
            more, configured = specs.from_file(config)
            found, waited = (*found, *more), waited or configured
        return Plan(specs.checked(found), waited or specs.Wait())

    logs.configure("text", log_level)
    loop = Loop(
        call.client,
        plan,
        dict(os.environ),
        clock=call.client.clock,
        rng=SystemRandom(),
        once=once,
        dry=dry,
    )
    with process.stop_on_signals(loop.reload, on_stop=loop.stop):
        return await loop.run()
