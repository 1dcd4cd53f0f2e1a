from collections.abc import Callable

from tests.cli.conftest import Ran

Raftreg = Callable[..., Ran]


def test_a_missing_key_with_keys_under_it(raftreg_here: Raftreg) -> None:
    raftreg_here("kv", "put", "hinted/a", "1")
    for key in ("hinted", "hinted/"):
        got, deleted = raftreg_here("kv", "get", key), raftreg_here("kv", "delete", key)
        assert (got.code, deleted.code) == (4, 0)
        assert "`raftreg kv list hinted/`" in got.err
        assert "`raftreg kv delete --recurse hinted/`" in deleted.out
    assert "under it" not in raftreg_here("kv", "get", "hint").err
    assert raftreg_here("kv", "get", "hinted/a").out == "1"


def test_a_key_with_a_leading_slash_is_written_with_a_warning(raftreg_here: Raftreg) -> None:
    ran = raftreg_here("kv", "put", "/slashed", "1")
    assert (ran.code, raftreg_here("kv", "get", "/slashed").out) == (0, "1")
    assert "the slash is part of the key" in ran.err
    raftreg_here("kv", "delete", "/slashed")


def test_a_pipe_without_a_value_is_not_read_but_named(raftreg: Raftreg) -> None:
    ran = raftreg("kv", "put", "piped", stdin=b"x")
    assert (ran.code, ran.out) == (0, "Wrote 0 bytes to piped.\n")
    assert "write - as VALUE" in ran.err
    assert raftreg("kv", "put", "piped", "", stdin=b"x").err == ""
