"""`raftreg login`, `logout`, `acl auth-method` and `acl binding-rule`."""

import asyncio
import json
import os
import shlex
import sys
from pathlib import Path
from subprocess import PIPE

import pytest

from raftreg.client.api import RegistryClient
from raftreg.errors import ConfigurationError
from raftreg_cli.login import jwt_source, token_file
from tests.cli.access.test_commands import shell
from tests.server.login.conftest import issuer
from tests.support.waiting import eventually

__all__ = ["shell"]

LOGIN = ("login", "--method=ci", "--bearer-token-file=jwt")


@pytest.fixture(autouse=True)
async def _method(shell, tmp_path, monkeypatch):
    """The files are saved as on Windows."""
    monkeypatch.chdir(tmp_path)
    config = json.dumps(issuer().method(JWTValidationPubKeys=["@key"])["Config"], indent=2)
    for name, text in (("key", issuer().pem), ("config", config), ("jwt", issuer().sign())):
        (tmp_path / name).write_text(f"{text}\n", "utf-16", newline="\r\n")
    await shell.row("acl", "auth-method", "create", "ci", "--config=@config")
    rule = "--method ci --all-jwts --bind-type templated-policy --bind-name service:${value.job}"
    ran = await shell.run("acl", "binding-rule", "create", *rule.split())
    assert "builtin/service:${value.job}" in ran.out


async def tokens(shell):
    return await shell.row("acl", "token", "list", "--method=ci")


async def test_methods_and_rules_are_changed_and_deleted(shell):
    async def acl(line):
        return await shell.run("acl", *shlex.split(line))

    await acl("auth-method update ci --max-token-ttl 1d")
    assert "24h0m0s" in (await acl("auth-method list")).out
    assert "BoundAudiences" in (await acl("auth-method read ci")).out
    assert "--config @FILE" in (await acl("auth-method update ci --config config")).err
    assert "always  ->  builtin/service web" in (await shell.run(*LOGIN, "--dry-run")).out
    (rule,) = await shell.row("acl", "binding-rule", "list", "--method=ci")
    short = rule["ID"][:8]
    assert not (await acl(f"binding-rule update {short} --selector 'value.job == db'")).err
    assert "builtin/service:${value.job}" in (await acl(f"binding-rule read {short}")).out
    assert (await shell.run(*LOGIN, "--dry-run")).code == 3
    for line in (f"binding-rule delete {short}", "auth-method delete ci"):
        assert [(await acl(line)).code for _ in range(2)] == [0, 4]


async def test_a_nested_claim_with_dots_is_explained(shell, tmp_path):
    config = issuer().method(ClaimMappings={"a.b.c": "job", "k8s.io/pod": "pod"})["Config"]
    ran = await shell.run("acl", "auth-method", "update", "ci", "--config", json.dumps(config))
    assert (ran.code, ran.err.count("Warning"), '"/a/b/c"' in ran.err) == (0, 1, True)
    (tmp_path / "jwt").write_text(issuer().sign(a={"b": {"c": "web"}}))
    shown = (await shell.run(*LOGIN, "--dry-run")).out
    assert 'value.job is missing: the JWT has no claim "a.b.c"; map "/a/b/c"' in shown


async def test_a_token_goes_into_a_private_file(shell, tmp_path):
    assert (await shell.run(*LOGIN, "--token-sink-file=none/token")).code == 2
    shown = await shell.row(*LOGIN, "--token-sink-file=token", "--meta=run=1")
    assert await tokens(shell) == [shown]
    assert (tmp_path / "token").stat().st_mode & 0o777 == 0o600
    await shell.row("logout", "--token-file=token")
    assert await tokens(shell) == []


@pytest.mark.system
async def test_a_program_has_its_token_until_it_ends(shell):
    script = 'echo "$CONSUL_HTTP_TOKEN$RAFTREG_HTTP_TOKEN_FILE"; exec sleep 600'
    command = sys.executable, "-m", "raftreg_cli.main", *LOGIN, "--", "sh", "-c", script
    job = await asyncio.create_subprocess_exec(*command, env=os.environ | shell.env, stdout=PIPE)
    file = Path((await job.stdout.readline()).decode().strip())
    assert (await shell.row("acl", "token", "read", f"--token-file={file}"))["AuthMethod"] == "ci"
    job.terminate()
    assert await job.wait() == 143
    assert (await tokens(shell), file.parent.exists()) == ([], False)


@pytest.mark.parametrize("cause", ["age", "deletion"])
async def test_a_running_client_gets_the_next_token(shell, tmp_path, monkeypatch, capsys, cause):
    """The first attempt fails, and says why."""

    async def jwt():
        return jwts.pop()

    monkeypatch.setattr(token_file, "CHECK_S", 0.01)
    monkeypatch.setenv("RAFTREG_HTTP_TOKEN_FILE", "token")
    await shell.row("acl", "auth-method", "update", "ci", "--max-token-ttl=1h")
    url, jwts = shell.env["RAFTREG_HTTP_ADDR"], [issuer().sign(), "broken", issuer().sign()]
    async with RegistryClient(url, token="") as client, asyncio.TaskGroup() as tasks:
        keeper = token_file.TokenKeeper(client, "ci", {}, jwt, tmp_path / "token")
        first = await keeper.log_in()
        async with RegistryClient(url) as program:
            keeping = tasks.create_task(keeper.keep_valid())
            if cause == "age":
                keeper._now = lambda: client.clock.monotonic() + 1800
            else:
                await program.acl.logout()
            await eventually(lambda: keeper.path.read_text() != first["SecretID"])
            assert (await program.acl.own_token())["AccessorID"] != first["AccessorID"]
        keeping.cancel()
        assert len(await tokens(shell)) == (2 if cause == "age" else 1)
        await keeper.log_out()
    assert await tokens(shell) == []
    failed, renewed = capsys.readouterr().err.splitlines()
    assert ("expires in 29m" if cause == "age" else "has ended") in failed
    assert "the JWT is malformed" in failed
    assert renewed == "raftreg: the token was renewed"


async def test_a_command_is_run_for_each_login(shell, tmp_path):
    (tmp_path / "a jwt").write_text(issuer().sign())
    fetch = jwt_source.jwt_source(None, """sh -c 'echo noise >&2; cat "a jwt"; rm "a jwt"'""")
    async with RegistryClient(shell.env["RAFTREG_HTTP_ADDR"], token="") as client:
        keeper = token_file.TokenKeeper(client, "ci", {}, fetch, tmp_path / "token")
        first = await keeper.log_in()
        with pytest.raises(ConfigurationError, match="exited with 1: rm: "):
            await keeper.log_in()
    assert keeper.path.read_text() == first["SecretID"]


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("true", "printed nothing"),
        ("sleep 600", "did not end within"),
        ("yes", "printed 16 KiB or more"),
        ("sh -c 'head -c 20000 /dev/zero; exec tail -f /dev/null'", "printed 16 KiB or more"),
        ("head -c 100000 /dev/zero", "printed 16 KiB or more"),
        ("""echo '{"value": "eyJa.b.c"}'""", "printed more or other than a JWT"),
        ("sh -c 'echo eyJa.b.c; echo bad eyJa.b.c >&2; exit 7'", "exited with 7: bad (JWT)"),
        ("./missing eyJa.b.c", "./missing: command not found"),
        *((each, "For a shell") for each in ("", "'", "eyJa.b.c", "echo eyJa.b.c | cat")),
    ],
)
async def test_a_failed_command_says_why_without_the_jwt(shell, monkeypatch, command, reason):
    monkeypatch.setattr(jwt_source, "COMMAND_S", 0.01 if "sleep" in command else 3600)
    ran = await shell.run(*LOGIN[:2], f"--bearer-token-command={command}", "--token-sink-file=t")
    assert (ran.code, reason in ran.err, "eyJ" in ran.out + ran.err) == (2, True, False), ran.err
