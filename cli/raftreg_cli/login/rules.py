"""`raftreg acl binding-rule`."""

from collections.abc import Callable
from typing import Any, Final

import click

from raftreg.client.options import Read
from raftreg_cli.access.rows import Row, fetched, fields_text, templated_policies
from raftreg_cli.call import Call, reads, with_client
from raftreg_cli.harms import harmless
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import columns
from raftreg_cli.values import not_blank

_PATH: Final = "/v1/acl/binding-rule"
_Command = Callable[..., None]


def _with_fields(*, required: bool) -> Callable[[_Command], _Command]:
    """Add the options of a rule, under the names of the API's fields."""
    kind = click.option(
        "--bind-type",
        "BindType",
        type=click.Choice(["service", "node", "role", "policy", "templated-policy"]),
        required=required,
        help="Kind of the right: an identity, or a link.",
    )
    name = click.option(
        "--bind-name",
        "BindName",
        required=required,
        help="Its name, which may have claims, as in ${value.job}. For a template: TEMPLATE:NAME.",
    )
    selector = click.option(
        "--selector",
        "Selector",
        type=not_blank,
        help='Condition for the claims, as in value.job == "web".',
    )
    everybody = click.option(
        "--all-jwts", is_flag=True, help="Have no selector: match every JWT of the issuer."
    )
    description = click.option("--description", "Description", help="Purpose of the rule.")
    return lambda command: kind(name(selector(everybody(description(command)))))


@click.group("binding-rule", cls=LazyGroup)
def binding_rule() -> None:
    """Manage binding rules: the rights of logins. ID is an id, or its first characters."""


@binding_rule.command("create")
@click.option("--method", "AuthMethod", required=True, help="Name of the auth method.")
@_with_fields(required=True)
@harmless
@with_client
async def create(call: Call, /, **given: Any) -> None:
    """Create a binding rule. A login gets the rights of all rules that match."""
    if given["Selector"] is None and not given["all_jwts"]:
        raise click.UsageError(
            "without a selector, every JWT of the issuer gets this right, also a stranger's.\n"
            "Add --selector CONDITION, or --all-jwts if the issuer signs only for you"
        )
    await _write(call, _PATH, {}, given)


@binding_rule.command("update")
@click.argument("rule", metavar="ID")
@_with_fields(required=False)
@harmless
@with_client
async def update(call: Call, /, rule: str, **given: Any) -> None:
    """Change a binding rule. Existing tokens keep their rights."""
    row = await fetched(call, "binding rule", rule)
    await _write(call, f"{_PATH}/{row['ID']}", row, given)


@binding_rule.command("list")
@click.option("--method", type=not_blank, help="Only the rules of this auth method.")
@reads
@with_client
async def list_(call: Call, method: str | None, read: Read) -> None:
    """List the binding rules."""
    found = await call.get(f"{_PATH}s", **read.params(authmethod=method))
    rows = [(r["ID"], r["AuthMethod"], f"{r['BindType']} {_name(r)}", r["Selector"]) for r in found]
    call.show(found, columns(("ID", "METHOD", "BINDS", "SELECTOR"), rows))


@binding_rule.command("read")
@click.argument("rule", metavar="ID")
@with_client
async def read(call: Call, rule: str) -> None:
    """Show a binding rule."""
    _show(call, await fetched(call, "binding rule", rule))


@binding_rule.command("delete")
@click.argument("rule", metavar="ID")
@harmless
@with_client
async def delete(call: Call, rule: str) -> None:
    """Delete a binding rule. Existing tokens keep their rights."""
    rule = (await fetched(call, "binding rule", rule))["ID"]
    await call.client.request("DELETE", f"{_PATH}/{rule}")
    call.show({"Deleted": rule}, f"Deleted binding rule {rule}.")


async def _write(call: Call, path: str, old: Row, given: Row) -> None:
    if given.pop("all_jwts"):
        if given["Selector"]:
            raise click.UsageError("--selector and --all-jwts exclude each other")
        given["Selector"] = ""
    body = old | {name: value for name, value in given.items() if value is not None}
    if body["BindType"] != "templated-policy":
        body.pop("BindVars", None)
    elif given["BindName"]:
        (named,) = templated_policies([given["BindName"]])
        body |= {"BindName": named["TemplateName"], "BindVars": named.get("TemplateVariables")}
    _show(call, (await call.client.request("PUT", path, json=body)).json())


def _name(row: Row) -> str:
    return ":".join([row["BindName"], *(row.get("BindVars") or {}).values()])


def _show(call: Call, row: Row) -> None:
    call.show(row, fields_text({**row, "BindName": _name(row), "BindVars": ""}))
