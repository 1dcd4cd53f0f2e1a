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


def test_a_pipe_without_a_value_is_refused(raftreg: Raftreg) -> None:
    ran = raftreg("kv", "put", "piped", stdin=b"x")
    assert (ran.code, "write - to read stdin" in ran.err) == (2, True)
    assert raftreg("kv", "get", "piped").code == 4
    assert raftreg("kv", "put", "piped", "", stdin=b"x").out == "Wrote 0 bytes to piped.\n"


def test_a_watch_drops_a_leading_slash(raftreg: Raftreg) -> None:
    raftreg("kv", "put", "watched/a", "1")
    for words in ("key --key /watched/a", "keyprefix --prefix /watched/", "keyprefix --prefix /"):
        assert '"watched/a"' in raftreg("watch", "--once", "--type", *words.split()).out
