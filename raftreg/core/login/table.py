"""The tables of logins."""

from collections import Counter
from collections.abc import Iterable
from typing import Final

from raftreg.core.access.records import AclToken
from raftreg.core.changes import fold
from raftreg.core.limits.sizes import size_of
from raftreg.core.login.records import ANY_TOKEN, AuthMethod, BindingRule

#: A use is recorded only if the last record of its token is this old.
RECORD_EVERY_MS: Final = 22 * 3_600_000
#: Largest age of the record of a token in use: reports are hourly.
RECORD_AGE_MS_MAX: Final = 24 * 3_600_000


class LoginTable:
    """Auth methods, their binding rules, and the last uses of their tokens.

    Attributes:
        methods: Auth methods by folded name.
        rules: Binding rules by id.
        used_ms: Cluster time of the last recorded use of each token of a login, by accessor.
        any_used_ms: The same for `ANY_TOKEN`.
        subjects: Number of these tokens by method and subject.
        size_bytes: Size of methods and rules (`raftreg.core.limits.sizes`).
    """

    def __init__(self) -> None:
        self.methods: dict[str, AuthMethod] = {}
        self.rules: dict[str, BindingRule] = {}
        self.used_ms: dict[str, int] = {}
        self.any_used_ms = 0
        self.subjects: Counter[tuple[str, str]] = Counter()
        self.size_bytes = 0
        self._rules_of: dict[str, dict[str, BindingRule]] = {}

    def method(self, name: str) -> AuthMethod | None:
        """Return an auth method; letter case is ignored."""
        return self.methods.get(fold(name))

    def rules_of(self, name: str) -> list[BindingRule]:
        """Return the rules of an auth method, the oldest first."""
        return list(self._rules_of.get(fold(name), {}).values())

    def put_method(self, row: AuthMethod) -> None:
        """Create or replace an auth method."""
        self.size_bytes += size_of(row) - size_of(self.method(row.name))
        self.methods[fold(row.name)] = row
        self._rules_of.setdefault(fold(row.name), {})

    def remove_method(self, name: str) -> None:
        """Delete an existing auth method that has no rules."""
        self.size_bytes -= size_of(self.methods.pop(fold(name)))
        del self._rules_of[fold(name)]

    def put_rule(self, row: BindingRule) -> None:
        """Create or replace a rule of an existing method."""
        self.size_bytes += size_of(row) - size_of(self.rules.get(row.id))
        self.rules[row.id] = self._rules_of[fold(row.method)][row.id] = row

    def remove_rule(self, row: BindingRule) -> None:
        """Delete an existing rule."""
        self.size_bytes -= size_of(self.rules.pop(row.id))
        del self._rules_of[fold(row.method)][row.id]

    def add_token(self, token: AclToken, used_ms: int) -> None:
        """Count a new token of a login."""
        self.used_ms[token.accessor] = used_ms
        self.subjects[subject_of(token)] += 1

    def remove_token(self, token: AclToken) -> None:
        """Forget a token, if a login has created it."""
        if self.used_ms.pop(token.accessor, None) is not None:
            self.subjects[subject_of(token)] -= 1
            if not self.subjects[subject_of(token)]:
                del self.subjects[subject_of(token)]

    def needs_record(self, accessor: str, now_ms: int) -> bool:
        """Return whether a use at this cluster time has to be recorded."""
        is_any = accessor == ANY_TOKEN and self.used_ms
        last_ms = self.any_used_ms if is_any else self.used_ms.get(accessor, now_ms)
        return now_ms - last_ms >= RECORD_EVERY_MS

    def idle(self, since_ms: float) -> list[str]:
        """Return the tokens that were certainly not used since a cluster time."""
        recorded_ms = since_ms - RECORD_AGE_MS_MAX
        if self.any_used_ms > recorded_ms:
            return []
        return [accessor for accessor, used_ms in self.used_ms.items() if used_ms <= recorded_ms]

    def use_rows(self) -> list[tuple[str, int]]:
        """Return the recorded uses, for `load_uses`."""
        return [*self.used_ms.items(), *[(ANY_TOKEN, self.any_used_ms)] * bool(self.any_used_ms)]

    def load_uses(self, tokens: Iterable[AclToken], uses: dict[str, int]) -> None:
        """Count the tokens of logins in a new table.

        A token with an auth method has no use if it is from `FormerRules.applies_flaws`.
        """
        self.any_used_ms = uses.get(ANY_TOKEN, 0)
        for token in tokens:
            if token.origin.method and token.accessor in uses:
                self.add_token(token, uses[token.accessor])

    def restart_uses(self, now_ms: int) -> None:
        """Count all tokens as used now, since a snapshot lacks the uses after it."""
        self.used_ms, self.any_used_ms = dict.fromkeys(self.used_ms, now_ms), 0


def subject_of(token: AclToken) -> tuple[str, str]:
    """Return the key of a token in `LoginTable.subjects`."""
    return token.origin.method, token.origin.holder
