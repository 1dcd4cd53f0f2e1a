"""An unset variable in a script never lifts a restriction."""

import json
import shlex

import click
import pytest

from raftreg_cli.main import cli
from tests.cli.access.test_commands import shell
from tests.server.login.conftest import issuer

__all__ = ["shell"]

RULE = "acl binding-rule create --method ci --bind-type service --bind-name web"
#: Without the last value, each line would allow more. `{}` is what an unset variable leaves.
LIMITS = (
    f"{RULE} --selector {{}}",
    "acl binding-rule update RULE --selector {}",
    "acl auth-method update ci --max-token-ttl {}",
    "acl auth-method update ci --token-locality {}",
    "acl policy create p --datacenter {}",
    "acl policy create p --rules {}",
    "acl policy update deny --rules {}",
    "acl role create r --policy {}",
    "acl token create --role {}",
    "acl token create --expires-ttl {}",
    "acl token create --service-identity web:{}",
    "acl token create --service-identity web:east,{}",
    "acl token create --templated-policy service:{}",
    "acl token list --method {}",
    "acl token list --unused {}",
    "invite --service {}",
    "invite --ttl {}",
    "invite --uses {}",
    "invite --user {}",
    "invite --user bob --owner-of {}",
    "invite --user bob --role {}",
    "invite --user bob --token-ttl {}",
    "grant web --user {}",
    "datacenter invite --replace --replaces {}",
)
#: Options that restrict nothing, or whose empty value names nothing.
OTHERS = """
    --accessor --address --as --bearer-token-command --bearer-token-file --bind-name --bind-type
    --config --data-dir --description --dir --display-name --meta --name --node-identity --since
    --grace --token-sink-file --type
"""


@pytest.fixture
async def rule_id(shell, tmp_path):
    (config := tmp_path / "config").write_text(json.dumps(issuer().method()["Config"]))
    await shell.row("acl", "auth-method", "create", "ci", f"--config=@{config}")
    await shell.row("acl", "policy", "create", "deny", '--rules=key "a" { policy = "deny" }')
    return (await shell.row(*RULE.split(), "--selector=value.job == web"))["ID"]


@pytest.mark.parametrize("line", LIMITS)
async def test_an_empty_limit_is_refused(shell, rule_id, line):
    for blank in ("", " "):
        words = [word.format(blank) for word in line.replace("RULE", rule_id).split()]
        ran = await shell.run(*words)
        assert ran.code == 2, shlex.join(words) + ran.out + ran.err


async def test_a_rule_for_all_jwts_needs_its_own_option(shell, rule_id):
    ran = await shell.run(*RULE.split())
    assert (ran.code, "--all-jwts" in ran.err) == (2, True)
    assert (await shell.run(*RULE.split(), "--all-jwts", "--selector=value.job == a")).code == 2
    made = await shell.row(*RULE.split(), "--all-jwts")
    kept = await shell.row("acl", "binding-rule", "update", made["ID"], "--description=a")
    opened = await shell.row("acl", "binding-rule", "update", rule_id, "--all-jwts")
    assert [each["Selector"] for each in (made, kept, opened)] == [""] * 3


def options_of(command):
    """Yield the options with a value, of a command and of all below it."""
    yield from (
        each.opts[0]
        for each in command.params
        if isinstance(each, click.Option) and not each.is_flag
    )
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from options_of(command.get_command(context, name))


def test_each_option_is_known_to_restrict_or_not():
    def below(*names):
        return {
            it for name in names for it in options_of(cli.get_command(click.Context(cli), name))
        }

    own = below("acl", "login", "grant", "invite", "datacenter") - below("members")
    assert own - {line.split()[-2] for line in LIMITS} == set(OTHERS.split())
