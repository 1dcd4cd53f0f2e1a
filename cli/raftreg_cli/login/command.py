"""`raftreg login` and `raftreg logout`."""

import asyncio
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from raftreg.client.access.tokens import TOKEN_FILE_VARIABLES, TOKEN_VARIABLES
from raftreg.errors import ConfigurationError, Forbidden
from raftreg_cli.call import Call, with_client, with_patient_client
from raftreg_cli.harms import harmless
from raftreg_cli.login.jwt_source import COMMAND_S, jwt_source
from raftreg_cli.login.token_file import TokenKeeper
from raftreg_cli.output import printable
from raftreg_cli.supervise import child


@click.command()
@click.option("--method", required=True, help="Name of the auth method.")
@click.option(
    "--bearer-token-file",
    "source",
    type=click.Path(path_type=Path, readable=False),
    metavar="FILE",
    help="File with the JWT of this workload; - for stdin.",
)
@click.option(
    "--bearer-token-command",
    "fetch",
    metavar="COMMAND",
    help=f"Command that prints a new JWT for each login, within {COMMAND_S:g} s. No shell is used.",
)
@click.option(
    "--token-sink-file",
    "sink",
    type=click.Path(dir_okay=False, path_type=Path),
    metavar="FILE",
    help="File for the token, with mode 0600.  [default with a program: a temporary one]",
)
@click.option(
    "--meta", multiple=True, metavar="KEY=VALUE", help="For the token's description. Repeatable."
)
@click.option("--dry-run", is_flag=True, help="Show claims and matching rules; needs acl:read.")
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@harmless
@with_patient_client
async def login(
    call: Call,
    *,
    method: str,
    source: Path | None,
    fetch: str | None,
    sink: Path | None,
    meta: tuple[str, ...],
    dry_run: bool,
    command: tuple[str, ...],
) -> int:
    """Exchange the JWT of a job, pod or CI run for a token.

    \b
    raftreg login --method ci --bearer-token-command ./jwt.sh -- ./deploy.sh
    raftreg login --method ci --bearer-token-file jwt --token-sink-file token

    A program gets the token's file in RAFTREG_HTTP_TOKEN_FILE and CONSUL_HTTP_TOKEN_FILE. This
    command logs in again before the token expires, logs out when the program ends, and exits with
    its code.
    """  # noqa: D301  # click reads the \b
    if not (dry_run or command or sink):
        raise click.UsageError("name a program after --, or a --token-sink-file")
    if not all("=" in pair for pair in meta):
        raise click.UsageError("write --meta as KEY=VALUE")
    jwt = jwt_source(source, fetch)
    if dry_run:
        return await _dry_run(call, method, await jwt())

    def keeper(path: Path) -> TokenKeeper:
        if path.exists() and not path.is_file():
            raise ConfigurationError(f"{path} is not a regular file")
        pairs = dict(pair.split("=", 1) for pair in meta)
        return TokenKeeper(call.client, method, pairs, jwt, path.resolve())

    if sink is None:
        with TemporaryDirectory(prefix="raftreg-login-") as directory:
            return await _run(keeper(Path(directory, "token")), command)
    if command:
        return await _run(keeper(sink), command)
    token = await keeper(sink).log_in()
    del token["SecretID"]
    call.show(token, f"Logged in: token {token['AccessorID']} is in {sink}.")
    return 0


@click.command()
@harmless
@with_client
async def logout(call: Call) -> None:
    """Delete the token of a login, which --token-file names."""
    await call.client.acl.logout()
    call.show({"LoggedOut": True}, "Logged out.")


async def _run(keeper: TokenKeeper, command: tuple[str, ...]) -> int:
    """Run a program with a token, and return its exit code."""
    variables = dict.fromkeys(TOKEN_VARIABLES, "")  # they would hide the file
    variables |= dict.fromkeys(TOKEN_FILE_VARIABLES, str(keeper.path))
    try:
        await keeper.log_in()
        async with (
            child.started(command, extra_env=variables) as program,
            asyncio.TaskGroup() as tasks,
        ):
            renewals = tasks.create_task(keeper.keep_valid())
            code = await program.wait()
            renewals.cancel()
        return code
    finally:
        await keeper.log_out()


async def _dry_run(call: Call, method: str, jwt: str) -> int:
    """Show what a login would get; return its exit code."""
    body = {"AuthMethod": method, "BearerToken": jwt}
    found = (await call.client.request("POST", "/v1/acl/login/dry-run", json=body)).json()
    lines = [f"Subject: {found['Subject']}", "Claims:"]
    lines += (f"  {name} = {value}" for name, value in found["Claims"].items())
    lines += (f"  {name} is missing: {why}" for name, why in found.get("MissingClaims", {}).items())
    lines.append("Rules:" if found["Rules"] else "Rules: none")
    for rule in found["Rules"]:
        lines.append(f"  {rule['ID'][:8]}  {rule['Selector'] or 'always'}  ->  {rule['Result']}")
        lines += [f"    Warning: {rule['Warning']}"] if "Warning" in rule else []
    call.show(found, "\n".join(map(printable, lines)))
    return 0 if any(rule["Binds"] for rule in found["Rules"]) else Forbidden.exit_code
