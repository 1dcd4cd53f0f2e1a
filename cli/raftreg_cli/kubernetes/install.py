"""`raftreg kubernetes secret` and `setup`: the keys and tokens that the Helm chart needs."""

import base64
from pathlib import Path
from typing import Final

import click

from raftreg.client.acl import AclAPI, Definition, Row
from raftreg.config import token_in
from raftreg.errors import ConfigurationError, Conflict, Forbidden
from raftreg.runtime.clock import new_id
from raftreg.runtime.durable import exists, write_durably
from raftreg.tls.authority import new_authority
from raftreg_cli.call import Call, with_output, with_patient_client
from raftreg_cli.harms import harmless
from raftreg_cli.kubernetes.rules import node_of, registrar_rules
from raftreg_cli.output import Output, columns, json_text, show

_TOKENS: Final = ("management-token", "dns-token", "registrar-token")
_FILE: Final = click.Path(path_type=Path, dir_okay=False)


@click.command()
@click.option(
    "--name",
    default="raftreg",
    show_default=True,
    help="Name of the Secret, as in the chart's value `secret`.",
)
@harmless
@with_output
def secret(name: str, output: Output) -> None:
    """Print a Secret with new CAs and tokens for the Helm chart.

    \b
    raftreg kubernetes secret | kubectl create -f -

    The Secret is immutable, so that a second run can't replace the keys of a running cluster.
    """  # noqa: D301  # click reads the \b
    items = new_authority() | {token: new_id().encode() for token in _TOKENS}
    data = {key: base64.b64encode(value).decode() for key, value in items.items()}
    head = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "immutable": True}
    lines = (
        *(f"{key}: {json_text(value, indent=0)}" for key, value in head.items()),
        "data:",
        *(f"  {key}: {value}" for key, value in data.items()),
    )
    show(output, head | {"data": data}, "\n".join(lines))


@click.command()
@click.option(
    "--cluster",
    default="default",
    show_default=True,
    metavar="NAME",
    help="Name of the Kubernetes cluster, as its registrar gets it.",
)
@click.option("--registrar-token-file", type=_FILE, help="File with the registrar's token.")
@click.option("--dns-token-file", type=_FILE, help="File with the token of the servers' DNS.")
@harmless
@with_patient_client
async def setup(
    call: Call, cluster: str, registrar_token_file: Path | None, dns_token_file: Path | None
) -> None:
    """Create the tokens of the registrar and of DNS, if the registry does not have them yet.

    It needs a management token, and waits for the servers until --timeout. A file that does not
    exist gets a new token. Tokens and policies that exist stay as they are.
    """
    if not (registrar_token_file or dns_token_file):
        raise click.UsageError("give --registrar-token-file, --dns-token-file, or both")
    acl, node = call.client.acl, node_of(cluster)
    policy = await acl.policy_named(node)  # first, since it also checks the management token
    tokens = []
    if dns_token_file:
        templates = [{"TemplateName": "builtin/dns"}]
        wanted = {"Description": "DNS of the servers", "TemplatedPolicies": templates}
        tokens.append(await _ensure_token(acl, dns_token_file, wanted))
    if registrar_token_file:
        about = f"registrar of the Kubernetes cluster {cluster}"
        if policy is None:
            rules = registrar_rules(cluster)
            await acl.create_policy({"Name": node, "Description": about, "Rules": rules})
        wanted = {"Description": about, "Policies": [{"Name": node}]}
        tokens.append(await _ensure_token(acl, registrar_token_file, wanted))
    rows = [(each["accessor"], each["for"], each["status"]) for each in tokens]
    call.show(tokens, columns(("ACCESSOR", "FOR", "STATUS"), rows))


async def _ensure_token(acl: AclAPI, file: Path, wanted: Definition) -> dict[str, str]:
    """Create the token in a file unless it exists; return its accessor, purpose and status.

    Raises:
        Conflict: It exists for another purpose, such as the registrar of another cluster.
    """
    secret_id, purpose = _read_or_create(file), wanted["Description"]
    token, status = await _find_token(acl, secret_id), "exists"
    if token is None:
        token, status = await acl.create_token({**wanted, "SecretID": secret_id}), "created"
    elif token["Description"] != purpose:
        raise Conflict(
            f"the token in {file} is described as {token['Description']!r}, not as {purpose!r}: "
            f"use another file, or run `raftreg acl token delete {token['AccessorID']}`"
        )
    return {"accessor": token["AccessorID"], "for": purpose, "status": status}


async def _find_token(acl: AclAPI, secret_id: str) -> Row | None:
    try:
        return await acl.own_token(secret_id)
    except Forbidden:
        return None


def _read_or_create(file: Path) -> str:
    """Return the token in a file; a missing file is created with a new one.

    Raises:
        ConfigurationError: The file can't be read or written, or is empty.
    """
    try:
        if not exists(file):
            write_durably(file, new_id().encode())
    except OSError as error:
        raise ConfigurationError(f"can't create {file}: {error.strerror}") from None
    if not (token := token_in(file)):  # the server would choose one that nobody knows
        raise ConfigurationError(f"{file} is empty: write a UUID into it, or remove it")
    return token
