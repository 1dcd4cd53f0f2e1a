"""The steps of a page, and the comparison of their output."""

import pytest

from tests.docs.page import Step, host_steps, not_run, steps

PAGE = """\
```sh
make env
```

```console
$ raftreg dev  # keeps running
ready
$ raftreg kv put a \\
    b
$ raftreg kv get a
b
```

```python
print(1)
```

```text
1
```
"""


def test_steps_have_their_line_and_output():
    assert steps(PAGE) == [
        Step(6, "raftreg dev  # keeps running", "ready\n"),
        Step(8, "raftreg kv put a \\\n    b"),
        Step(10, "raftreg kv get a", "b\n", only_reads=True),
        Step(15, "python3 -c 'print(1)\n'", "1\n", only_reads=True),
    ]
    assert not_run(PAGE) == ["make env"]


def test_steps_on_hosts_are_apart_and_have_their_heading():
    page = (
        f"# Join\n\n```console\nserver-1$ raftreg init\nok\nhost-1$   raftreg status\n```\n{PAGE}"
    )
    assert host_steps(page) == {
        "Join": [
            Step(4, "raftreg init", "ok\n", host="server-1"),
            Step(6, "raftreg status", only_reads=True, host="host-1"),
        ]
    }
    assert [step.command for step in steps(page)] == [step.command for step in steps(PAGE)]


@pytest.mark.parametrize(
    "command", ["for n in 1 2; do\n  echo $n\ndone", "cat >a.json <<'EOF'\n{\n}\nEOF"]
)
def test_a_loop_or_a_here_document_is_one_command(command):
    page = f"```console\n$ {command}\noutput\n$ {command}\n```\n"
    assert [(step.command, step.shown, step.only_reads) for step in steps(page)] == [
        (command, "output\n", False),
        (command, "", False),
    ]


@pytest.mark.parametrize(
    ("command", "only_reads"),
    [
        ("on host-1 raftreg kv get a", True),
        ("on host-1 raftreg kv put a b", False),
        ("sudo raftreg status", True),
        ("curl -s -X PUT localhost", False),
    ],
)
def test_only_reads_may_be_repeated(command, only_reads):
    (step,) = steps(f"```console\n$ {command}\n```\n")
    assert step.only_reads is only_reads


@pytest.mark.parametrize("page", ["Run:\n\n    raftreg dev\n", "```console\nraftreg dev\n```\n"])
def test_no_block_is_left_out_by_mistake(page):
    with pytest.raises(ValueError, match="block"):
        steps(page)


@pytest.mark.parametrize(
    ("shown", "printed", "is_same"),
    [
        ("10.0.0.1:80  web  passing", "127.0.0.1:80 web passing\n", True),
        ("10.0.0.1:80  web  passing", "10.0.0.1:81  web  passing", False),
        ("10.0.0.1:80  web  passing", "10.0.0.1:80  web  critical", False),
        ("revision 7 after 0.3 s, 12/s", "revision 19 after 41 ms, 9.5/s", True),
        ("10 % v2", "50 % v2", False),
        ("v1", "v1\nv2", False),
        ("a\n…\nd", "a\nb\nc\nd", True),
        ("a … d", "a\nd", False),
        ("", "anything", True),
    ],
)
def test_only_addresses_ids_and_times_may_differ(shown, printed, is_same):
    assert Step(1, "command", shown).accepts(printed) is is_same
