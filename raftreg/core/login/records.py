"""Rows and commands of logins. Agents get none of these rows."""

from typing import Final

import msgspec

from raftreg.core.access.records import AclToken

#: In place of an accessor: any token may have been used, at an agent that reports no uses.
ANY_TOKEN: Final = "*"
#: The secret in `AuthMethod.config`, in any letter case.
REVIEWER: Final = "ServiceAccountJWT"


class AuthMethod(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A platform whose JWTs the servers trust.

    Attributes:
        name: Unique in any letter case.
        type: "jwt" or "kubernetes".
        config: The settings of that type, as JSON. They may hold a secret.
        token_ttl_ms: Lifetime of its tokens; 0: they end when they are no longer used.
        locality: "global", or else its tokens are local.
        revision: Index of the last change of the method or of its rules.
    """

    name: str
    type: str
    config: bytes
    display_name: str = ""
    description: str = ""
    token_ttl_ms: int = 0
    locality: str = ""
    revision: int = 0
    create_index: int = 0
    modify_index: int = 0


class BindingRule(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A right for the logins whose claims match a selector.

    Attributes:
        method: Name of the auth method.
        bind_type: "service", "node", "role", "policy" or "templated-policy".
        bind_name, variable: Name of that object, and the variable of a template. Both may have
            claims, as in `${value.job}`.
    """

    id: str
    method: str
    bind_type: str
    bind_name: str
    variable: str = ""
    selector: str = ""
    description: str = ""
    create_index: int = 0
    modify_index: int = 0


class AuthMethodSet(msgspec.Struct, frozen=True, kw_only=True, tag="auth-method-set"):
    """Creates or replaces an auth method. The result is its name."""

    method: AuthMethod


class AuthMethodDelete(msgspec.Struct, frozen=True, kw_only=True, tag="auth-method-delete"):
    """Deletes an auth method with its rules and tokens.

    The result is False if the method stays for now, because it has more tokens than one command
    deletes. Its rules are gone then, so it gets no new ones.
    """

    name: str


class BindingRuleSet(msgspec.Struct, frozen=True, kw_only=True, tag="binding-rule-set"):
    """Writes a binding rule. The result is its id. With `update` the rule must exist."""

    rule: BindingRule
    update: bool = False


class BindingRuleDelete(msgspec.Struct, frozen=True, kw_only=True, tag="binding-rule-delete"):
    """Deletes a binding rule. The result is False if it does not exist."""

    id: str


class Login(msgspec.Struct, frozen=True, kw_only=True, tag="login"):
    """Creates the token of a login. The result is its accessor.

    The result is False if the method no longer has the `revision` that the rights follow from.
    """

    token: AclToken
    revision: int


class LoginUse(msgspec.Struct, frozen=True, kw_only=True, tag="login-use"):
    """Records that tokens of logins or people are in use now. The result is True."""

    accessors: tuple[str, ...]


LoginCommand = (
    AuthMethodSet | AuthMethodDelete | BindingRuleSet | BindingRuleDelete | Login | LoginUse
)
