from collections.abc import Callable, Iterator

import pytest

from tests.cli.conftest import Ran

Raftreg = Callable[..., Ran]
#: Id, port, version and further options. Nothing listens on port 1.
_INSTANCES = (
    ("found-1", "81", "v1", ("--no-check",)),
    ("found-2", "82", "v2", ("--no-check", "--tag", "a")),
    ("found-3", "1", "", ()),
)


@pytest.fixture
def lookup(raftreg_here: Raftreg) -> Iterator[Raftreg]:
    for name, port, version, more in _INSTANCES:
        options = ("--id", name, "--port", port, "--address", "127.0.0.1", *more)
        meta = ("--meta", f"version={version}", "--meta", "team=x=y")
        ran = raftreg_here("services", "register", "--name", "found", *options, *meta)
        assert ran.code == 0, ran.err
    yield lambda *options: raftreg_here("lookup", "found", *options)
    for name, *_ in _INSTANCES:
        raftreg_here("services", "deregister", name)


@pytest.mark.parametrize(
    ("options", "ports"),
    [
        ((), [81, 82]),
        (("--all",), [1, 81, 82]),
        (("--meta", "version=v2", "--meta", "team=x=y", "--one"), [82]),
        (("--filter", "Service.Port == 81"), [81]),
    ],
)
def test_plain_lines_of_the_chosen_instances(
    lookup: Raftreg, options: tuple[str, ...], ports: list[int]
) -> None:
    ran = lookup("--plain", *options)
    assert sorted(ran.out.splitlines()) == [f"127.0.0.1:{port}" for port in ports]


@pytest.mark.parametrize(
    ("options", "code", "said"),
    [
        (("--meta", "version=v1", "--tag", "a"), 4, "3 instances, none with tag a and version=v1"),
        (("--filter", "Service.Port == 2"), 4, "3 instances, none with Service.Port == 2"),
        (("--meta", "version="), 4, "1 instance with version=, none healthy"),
        (("--meta", "version"), 2, "write KEY=VALUE"),
        (("--filter", "Service.Prot == 1"), 2, "Prot"),
    ],
)
def test_an_empty_result_is_explained(
    lookup: Raftreg, options: tuple[str, ...], code: int, said: str
) -> None:
    ran = lookup("--plain", *options)
    assert (ran.code, ran.out) == (code, "")
    assert said in ran.err


def test_the_version_is_a_column_where_there_is_one(lookup: Raftreg) -> None:
    head, row = map(str.split, lookup("--tag", "a").out.splitlines())
    assert (head[-2:], row[-2:]) == (["TAGS", "VERSION"], ["a", "v2"])
    assert "VERSION" not in lookup("--all", "--filter", "Service.Port == 1").out
