"""`raftreg acl auth-method`."""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click

from raftreg.client.options import Read, segment
from raftreg.config.text_files import PEM_BYTES_MAX, read_text
from raftreg.decoding import json_value
from raftreg.durations import format_duration
from raftreg.errors import InvalidRequest
from raftreg_cli.access.rows import Row, fields_text, given_text
from raftreg_cli.call import Call, reads, with_client
from raftreg_cli.durations import DURATION
from raftreg_cli.harms import harmless
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import columns, json_text, printable

_PATH: Final = "/v1/acl/auth-method"
#: Endings of the fields of `Config` that may be given as `@FILE`.
_FILE_FIELDS: Final = ("cacert", "pubkeys", "serviceaccountjwt")
#: Claims with dots in their own names are URLs, or begin with a domain and a slash.
_DOTTED: Final = re.compile(r"[^/:]+\.[^/:]+")
#: The names of the options are the fields of the API.
_OPTIONS: Final = (
    click.option("--description", "Description", help="Purpose of the method."),
    click.option("--display-name", "DisplayName", help="Name for people."),
    click.option(
        "--max-token-ttl",
        "MaxTokenTTL",
        type=DURATION,
        help="Lifetime of its tokens. 0, the default: until they are no longer used.",
    ),
    click.option(
        "--token-locality",
        "TokenLocality",
        type=click.Choice(["local", "global"]),
        help="Local tokens, the default, permit only lookups in other datacenters.",
    ),
    click.option(
        "--config",
        "Config",
        metavar="JSON",
        help="Settings of the type: JSON, @FILE, or - for stdin. In them, a certificate, key or "
        'JWT may be "@FILE".',
    ),
)


def _with_fields(command: Callable[..., None]) -> Callable[..., None]:
    for option in _OPTIONS:
        command = option(command)
    return command


@click.group("auth-method", cls=LazyGroup)
def auth_method() -> None:
    """Manage auth methods: the platforms whose workloads may log in."""


@auth_method.command("create")
@click.argument("name")
@click.option(
    "--type",
    "Type",
    type=click.Choice(["jwt", "kubernetes"]),
    default="jwt",
    show_default=True,
    help="Verify JWTs by their issuer's keys, or by the API server of Kubernetes.",
)
@_with_fields
@harmless
@with_client
async def create(call: Call, /, name: str, **given: Any) -> None:
    """Create or replace an auth method. Its logins need a binding rule."""
    await _write(call, _PATH, {"Name": name, **_fields(given)})


@auth_method.command("update")
@click.argument("name")
@_with_fields
@harmless
@with_client
async def update(call: Call, /, name: str, **given: Any) -> None:
    """Change an auth method. Its existing tokens stay unchanged."""
    path, fields = f"{_PATH}/{segment(name)}", _fields(given)
    await _write(call, path, await call.get(path) | fields)


@auth_method.command("list")
@reads
@with_client
async def list_(call: Call, read: Read) -> None:
    """List all auth methods."""
    found = await call.get(f"{_PATH}s", **read.params())
    names = ("Name", "Type", "MaxTokenTTL", "Description")
    rows = [[row.get(name, "") for name in names] for row in found]
    call.show(found, columns(("NAME", "TYPE", "TTL", "DESCRIPTION"), rows))


@auth_method.command("read")
@click.argument("name")
@with_client
async def read(call: Call, name: str) -> None:
    """Show an auth method. Only --json shows its ServiceAccountJWT."""
    _show(call, await call.get(f"{_PATH}/{segment(name)}"))


@auth_method.command("delete")
@click.argument("name")
@harmless
@with_client
async def delete(call: Call, name: str) -> None:
    """Delete an auth method, with its binding rules and all its tokens."""
    path = f"{_PATH}/{segment(name)}"
    name = (await call.get(path))["Name"]
    await call.client.request("DELETE", path)
    call.show({"Deleted": name}, f"Deleted auth method {name}, with its rules and tokens.")


async def _write(call: Call, path: str, body: Row) -> None:
    row = (await call.client.request("PUT", path, json=body)).json()
    _show(call, row)
    for name, claims in row["Config"].items():
        is_mapping = name.lower().endswith("mappings") and claims
        for claim in filter(_DOTTED.fullmatch, claims if is_mapping else ()):
            text = (
                f'Warning: "{claim}" in {name} is the name of one claim. A nested claim needs a '
                f'JSON pointer, such as "/{claim.replace(".", "/")}".'
            )
            click.echo(printable(text), err=True)


def _show(call: Call, row: Row) -> None:
    config = {k: "<hidden>" if k.lower().endswith("jwt") else v for k, v in row["Config"].items()}
    head = fields_text({**row, "Config": ""})
    call.show(row, f"{head}\nConfig:\n{json_text(config)}")


def _fields(given: Row) -> Row:
    """Return the fields of the options that were given."""
    read: dict[str, Callable[[Any], Any]] = {"Config": _config, "MaxTokenTTL": format_duration}
    return {name: read.get(name, str)(value) for name, value in given.items() if value is not None}


def _config(given: str) -> Row:
    text, place = given_text(given)
    try:
        config = json_value(text.encode())
    except ValueError as error:
        advice = "" if place else "; to read a file, write --config @FILE"
        raise InvalidRequest(f"{place or '--config'} is not JSON: {error}{advice}") from None
    if not isinstance(config, dict):
        raise InvalidRequest(f"{place or '--config'} must be a JSON object")
    return {k: _with_files(v) if k.lower().endswith(_FILE_FIELDS) else v for k, v in config.items()}


def _with_files(value: object) -> object:
    def read(item: object) -> object:
        is_file = isinstance(item, str) and item.startswith("@")
        return read_text(Path(str(item)[1:]), PEM_BYTES_MAX) if is_file else item

    return list(map(read, value)) if isinstance(value, list) else read(value)
