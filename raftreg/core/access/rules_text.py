"""Writer of rules in HCL, and translation of rules from before Consul 1.4."""

from collections.abc import Iterable

import msgspec

from raftreg.core.access.rights import UNNAMED, Resource, Rule
from raftreg.core.access.rules import parse_rules


def rules_text(rules: Iterable[Rule]) -> str:
    """Return rules as text that `parse_rules` reads back to the same rules."""
    rules = tuple(rules)
    intentions = {
        (rule.name, rule.is_prefix): rule.level
        for rule in rules
        if rule.resource is Resource.INTENTION and not rule.is_weak
    }
    lines: list[str] = []
    for rule in rules:
        level = rule.level.name if rule.is_weak else rule.level.name.lower()
        if rule.resource in UNNAMED:
            lines.append(f'{rule.resource.value} = "{level}"')
        elif rule.resource is not Resource.INTENTION:
            kind = f"{rule.resource.value}_prefix" if rule.is_prefix else rule.resource.value
            lines += [f"{kind} {_quoted(rule.name)} {{", f'  policy = "{level}"']
            own = intentions.get((rule.name, rule.is_prefix))
            if rule.resource is Resource.SERVICE and own is not None:
                lines.append(f'  intentions = "{own.name.lower()}"')
            lines += ["}", ""]
    return "\n".join(lines).rstrip("\n") + "\n"


def _quoted(name: str) -> str:
    return msgspec.json.encode(name).decode()


def translated(text: str) -> str:
    """Translate rules of the old form, in which each name was a prefix.

    Raises:
        InvalidRequest: The rules are invalid.
    """
    return rules_text(
        rule if rule.resource in UNNAMED else msgspec.structs.replace(rule, is_prefix=True)
        for rule in parse_rules(text)
    )
