"""Auth methods, binding rules and logins in requests and responses. Pure.

See https://developer.hashicorp.com/consul/api-docs/acl/auth-methods and …/acl/binding-rules.
"""

import re
from typing import Annotated, Any, Final, NotRequired, TypedDict

import msgspec

from raftreg.core.config.entries.common import DURATION
from raftreg.core.login.records import REVIEWER, AuthMethod, BindingRule
from raftreg.core.login.table import LoginTable
from raftreg.core.results import quoted
from raftreg.durations import format_duration
from raftreg.errors import InvalidRequest, TooLarge
from raftreg.schema import json
from raftreg.schema.bodies import also_accepts
from raftreg.schema.fields import Unlisted, fold, seconds
from raftreg.server.access.bodies import EXPIRES_S_MAX, EXPIRES_S_MIN, short_text
from raftreg.server.access.json import HIDDEN, TemplateVariablesJson
from raftreg.server.login.binding import check_rule
from raftreg.server.login.configs import config_of

META_BYTES_MAX: Final = 1024
_NAME_CHARS_MAX: Final = 256
_METHOD_NAME: Final = re.compile(r"[A-Za-z0-9_-]{1,128}")


@also_accepts("TokenNameFormat")
class AuthMethodJson(TypedDict, total=False):
    """An auth method. `Type` is `jwt` or `kubernetes`. Lists do not have its `Config`."""

    Name: str
    Type: str
    DisplayName: str
    Description: str
    MaxTokenTTL: Annotated[str, msgspec.Meta(extra={DURATION: True})]
    TokenLocality: str
    Config: dict[str, Any]
    NamespaceRules: Unlisted[list[Any]]
    CreateIndex: int
    ModifyIndex: int


class BindingRuleJson(TypedDict, total=False):
    """A binding rule. `BindType` is `service`, `node`, `role`, `policy` or `templated-policy`."""

    ID: str
    Description: str
    AuthMethod: str
    Selector: str
    BindType: str
    BindName: str
    BindVars: TemplateVariablesJson | None
    CreateIndex: int
    ModifyIndex: int


class LoginBody(TypedDict, total=False):
    """A login. `Meta` becomes a part of the token's description."""

    AuthMethod: str
    BearerToken: str
    Meta: dict[str, str] | None


class RuleResultJson(TypedDict):
    """The right that a rule `Binds`, or why it binds none. `Warning` names a fault of the rule."""

    ID: str
    Selector: str
    Binds: bool
    Result: str
    Warning: NotRequired[str]


class DryRunJson(TypedDict):
    """The claims of a JWT by their names in binding rules, and the result of each rule.

    `MissingClaims` says why the other mapped claims have no value.
    """

    Subject: str
    Claims: dict[str, str | list[str]]
    MissingClaims: dict[str, str]
    Rules: list[RuleResultJson]


def method_of(body: AuthMethodJson, old: AuthMethod | None = None) -> AuthMethod:
    """Read an auth method. Name, type and a hidden secret default to those of the `old` one.

    Raises:
        InvalidRequest: The method is invalid.
    """
    name, ttl_s = old.name if old else body.get("Name", ""), seconds(body.get("MaxTokenTTL"))
    faults = {
        "Name must be 1 to 128 letters, digits, '-' and '_'": not _METHOD_NAME.fullmatch(name),
        "MaxTokenTTL must be from 1m to 8760h": ttl_s
        and not EXPIRES_S_MIN <= ttl_s <= EXPIRES_S_MAX,
        "TokenLocality must be local or global": body.get("TokenLocality", "")
        not in ("", "local", "global"),
        "there are no namespaces, and so no NamespaceRules": body.get("NamespaceRules"),
    }
    if fault := next((text for text, is_wrong in faults.items() if is_wrong), ""):
        raise InvalidRequest(f"Invalid Auth Method: {fault}")
    former = json.loads(old.config) if old else {}
    config = {k: former.get(k) if v == HIDDEN else v for k, v in body.get("Config", {}).items()}
    method = AuthMethod(
        name=name,
        type=body.get("Type", "") or (old.type if old else ""),
        config=msgspec.json.encode(config, order="sorted"),
        display_name=short_text(body, "DisplayName", _NAME_CHARS_MAX),
        description=short_text(body, "Description"),
        token_ttl_ms=round(ttl_s * 1000),
        locality=body.get("TokenLocality", ""),
    )
    config_of(method)
    return method


def rule_of(body: BindingRuleJson, rule_id: str) -> BindingRule:
    """Read a binding rule; see also `checked_rule`. Raises `InvalidRequest` for a long text."""
    return BindingRule(
        id=rule_id,
        method=body.get("AuthMethod", ""),
        bind_type=body.get("BindType", ""),
        bind_name=short_text(body, "BindName", _NAME_CHARS_MAX),
        variable=short_text(body.get("BindVars") or {}, "Name", _NAME_CHARS_MAX),
        selector=short_text(body, "Selector"),
        description=short_text(body, "Description"),
    )


def checked_rule(rule: BindingRule, table: LoginTable) -> BindingRule:
    """Return a rule with the name of its method, which an update may leave out.

    Raises:
        InvalidRequest: The method is unknown, or the rule does not fit it.
    """
    method = table.method(rule.method or table.rules.get(rule.id, rule).method)
    if method is None:
        raise InvalidRequest(f"cannot find auth method with name {quoted(rule.method)}")
    check_rule(rule, config_of(method))
    return msgspec.structs.replace(rule, method=method.name)


def description_of(login: LoginBody) -> str:
    """Return the description of a login's token, from which programs for Consul read `Meta`."""
    meta = msgspec.json.encode(login.get("Meta") or {}, order="sorted")
    if len(meta) > META_BYTES_MAX:
        raise TooLarge(f"Meta has {len(meta)} bytes; at most {META_BYTES_MAX} are allowed")
    return f"token created via login: {meta.decode()}".removesuffix(": {}")


def method_stub_json(row: AuthMethod) -> dict[str, Any]:
    """Return an `AuthMethodJson` for a list, without its empty fields."""
    shown = {
        "Name": row.name,
        "Type": row.type,
        "DisplayName": row.display_name,
        "Description": row.description,
        "MaxTokenTTL": row.token_ttl_ms and format_duration(row.token_ttl_ms / 1000),
        "TokenLocality": row.locality,
        "CreateIndex": row.create_index,
        "ModifyIndex": row.modify_index,
    }
    return {name: value for name, value in shown.items() if value}


def method_json(row: AuthMethod, *, with_secret: bool) -> dict[str, Any]:
    """Return an `AuthMethodJson`, with its `Config` as it was written."""
    config = {
        name: value if with_secret or fold(name) != fold(REVIEWER) else HIDDEN
        for name, value in json.loads(row.config).items()
    }
    return {**method_stub_json(row), "Config": config}


def rule_json(row: BindingRule) -> BindingRuleJson:
    """Return a binding rule."""
    shown: BindingRuleJson = {
        "ID": row.id,
        "Description": row.description,
        "AuthMethod": row.method,
        "Selector": row.selector,
        "BindType": row.bind_type,
        "BindName": row.bind_name,
        "CreateIndex": row.create_index,
        "ModifyIndex": row.modify_index,
    }
    if row.variable:
        shown["BindVars"] = {"Name": row.variable}
    return shown
