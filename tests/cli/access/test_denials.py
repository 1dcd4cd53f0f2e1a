"""`raftreg acl denials` and `enforce`: the way from audit mode to enforcement."""

from tests.cli.access.test_commands import Shell, shell  # noqa: F401 (a fixture)


async def read_keys(admin: Shell, secret: str) -> list[int]:
    """Read two keys with a token; return the exit codes."""
    found = Shell(admin.env["RAFTREG_HTTP_ADDR"], admin.env["RAFTREG_DATA_DIR"])
    found.env["CONSUL_HTTP_TOKEN"] = secret
    return [(await found.run("kv", "get", key)).code for key in ("config/a", "config/b")]


async def test_suggested_rules_end_the_denials_of_a_token(shell: Shell) -> None:  # noqa: F811
    """The requests that were counted in audit mode succeed after the switch, and others fail."""
    for key in ("config/a", "config/b"):
        assert (await shell.run("kv", "put", key, "1")).code == 0
    token = await shell.row("acl", "token", "create", "--description", "job")
    assert await read_keys(shell, token["SecretID"]) == [0, 0], "audit mode refuses nothing"

    table = (await shell.run("acl", "denials")).out.splitlines()
    short = token["AccessorID"][:8]
    assert table[0].split() == ["TOKEN", "FROM", "NEEDS", "ON", "TIMES", "LAST", "NODE"]
    assert table[1].split()[:6] == [short, "job", "header", "key:read", "config/b", "1"]
    rules = (await shell.run("acl", "denials", "--rules", short)).out
    assert rules == ('key "config/a" { policy = "read" }\nkey "config/b" { policy = "read" }\n')

    await shell.row("acl", "policy", "create", "job", "--rules=-", stdin=rules)
    await shell.row("acl", "token", "update", short, "--policy", "job")
    assert await read_keys(shell, "") == [0, 0]
    assert (await shell.run("acl", "enforce")).code == 9
    assert await read_keys(shell, "") == [0, 0]
    assert (await shell.row("acl", "enforce", "--yes")) == {"Mode": "enforce"}
    assert await read_keys(shell, token["SecretID"]) == [0, 0]
    assert await read_keys(shell, "") == [3, 3]
    assert (await shell.run("acl", "enforce", "--off")).out.startswith(
        "No request is refused from now on: whoever"
    )
    assert await read_keys(shell, "") == [0, 0]


async def test_a_token_without_denials_is_not_found(shell: Shell) -> None:  # noqa: F811
    ran = await shell.run("acl", "denials", "--rules", "anonymous")
    assert (ran.code, "no request with the token 'anonymous'" in ran.err) == (4, True)
    ran = await shell.run("acl", "denials", "--since", "1h")
    assert (ran.code, ran.err) == (0, "No request lacked a permission.\n")
