"""`raftreg containers`: the registrar for Docker and Podman."""

import asyncio
import errno
import os
from contextlib import AsyncExitStack, aclosing

import click

from raftreg.errors import ConfigurationError
from raftreg_agent.checks.docker_api import docker_host
from raftreg_cli.call import Call, with_client
from raftreg_cli.containers.engine import ENGINE_ERRORS, Engine, explain
from raftreg_cli.containers.instances import Rules
from raftreg_cli.containers.registrar import Registrar
from raftreg_cli.processes import logs, process

_ADVICE = "Start it, or name its socket, as in DOCKER_HOST=unix:///run/podman/podman.sock"
_ADVICE_FOR_PERMISSION = "Run this as root, or as a member of the socket's group"


@click.command()
@click.option(
    "--network",
    default="",
    metavar="NAME",
    help="Register each container's address in this network, not the host's published port.",
)
@click.option(
    "--registrator",
    is_flag=True,
    help="As Registrator does, also register containers without SERVICE_NAME, and publish "
    "all SERVICE_* variables as metadata.",
)
@logs.with_log_options
@with_client
async def containers(call: Call, /, network: str, registrator: bool) -> None:
    """Register the containers of Docker or Podman at the agent of this host, until SIGTERM.

    \b
    sudo raftreg containers
    docker run -d -p 80 -l SERVICE_NAME=web -l SERVICE_CHECK_HTTP=/health IMAGE

    DOCKER_HOST names the engine's socket; by default it is unix:///var/run/docker.sock. Instances
    stay registered when this command exits.
    """  # noqa: D301  # click reads the \b
    if len(call.addresses) > 1:
        raise click.UsageError("--http-addr must name one address: the agent of this host")
    async with asyncio.TaskGroup() as group:
        running = group.create_task(_run(call, Rules(network=network, registrator=registrator)))
        with process.stop_on_signals(lambda: None) as stop:
            await stop.wait()
        running.cancel()


async def _run(call: Call, rules: Rules) -> None:
    """Run the registrar. Raises `ConfigurationError` if the engine does not answer at the start."""
    host = docker_host(os.environ)
    async with AsyncExitStack() as stack:
        try:
            engine = await stack.enter_async_context(aclosing(Engine(host)))
            info = await engine.info()
        except ENGINE_ERRORS as error:
            is_denied = isinstance(error, OSError) and error.errno in {errno.EACCES, errno.EPERM}
            advice = _ADVICE_FOR_PERMISSION if is_denied else _ADVICE
            text = f"can't use the container engine at {host}: {explain(error)}. {advice}"
            raise ConfigurationError(text) from error
        client = call.client
        await Registrar(
            engine, info, client.agent, rules, client.clock, token=client.present_token
        ).run()
