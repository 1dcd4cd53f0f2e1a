"""Long-running commands report their failures, without arguments and output of programs."""

import os
import signal

import pytest

from raftreg.client import work_reports
from raftreg.problems import work
from raftreg_cli.template import engine
from raftreg_cli.template.functions import Key
from tests.cli.conftest import command_line

FAILS = ("sh", "-c", "echo secret; exit 7")


@pytest.fixture
def sent(monkeypatch):
    """Collect the failures in reports, and stop the command at the first one."""
    found = []

    async def send(outbox, attempts):
        if failures := [(outbox._program, *row) for row in attempts if row[1]]:
            if not found and outbox._program.startswith(("raftreg template", "raftreg watch")):
                os.kill(os.getpid(), signal.SIGTERM)
            found.extend(failures)

    monkeypatch.setattr(work_reports._Outbox, "send", send)
    monkeypatch.setattr(work_reports, "LOOK_EVERY_S", 0.01)
    return found


@pytest.mark.parametrize("command", [("lock", "jobs"), ("run", "--name", "jobs")])
def test_the_exit_code_of_a_program_is_reported(raftreg_here, sent, command):
    assert raftreg_here(*command, "--", "true").code == 0
    assert raftreg_here(*command, "--", *FAILS).code == 7
    assert sent == [(f"raftreg {command[0]} jobs", "Its program", "sh exited with code 7")]


@pytest.mark.parametrize("command", [("lock", "jobs"), ("run", "--name", "jobs")])
def test_a_repaired_program_reports_its_success(raftreg_here, monkeypatch, tmp_path, command):
    found, job = {}, tmp_path / "job"

    async def send(_, attempts):
        found.update(attempts)

    monkeypatch.setattr(work_reports._Outbox, "send", send)
    job.write_text("#!/bin/sh\n")
    raftreg_here(*command, "--", str(job))
    assert found["Its program"] == f"{job} exited with code 126 (not executable)"
    job.chmod(0o700)
    raftreg_here(*command, "--", str(job))
    assert found["Its program"] == found["The process"] == ""


def test_a_watch_reports_a_handler_that_hangs(raftreg_here, sent, monkeypatch):
    monkeypatch.setattr(work, "HANGS_S", 0.01)
    monkeypatch.setattr(work, "LOOK_EVERY_S", 0.01)
    hangs = ("sh", "-c", '"$@"; exec sleep 600', "sh", *command_line("kv", "put", "k", "new"))
    raftreg_here("watch", "--type", "key", "--key", "k", "--", *hangs)
    assert sent[0] == ("raftreg watch k", "The handler", "it has run for 0m, and a change waits")


def test_a_missing_key_names_the_line_of_the_template_and_the_key(tmp_path):
    source = tmp_path / "in.j2"
    source.write_text('\n{{ kv("app/a") }}')
    template = engine.Template(source, {})
    template._root = tmp_path.parents[-1]  # raftreg is installed below the template's folder
    found = template.render({Key("app/a"): None})
    assert found.logged.startswith(f"{source}:2: there is no key")
    assert found.about == "key app/a"


def test_a_failed_rendering_names_the_key_that_was_read_last(tmp_path):
    source = tmp_path / "in.j2"
    source.write_text('{{ kv("a") }}{{ kv("b") | fromjson }}{{ kv("c") }}')
    found = engine.Template(source, {}).render({Key(name): b"{," for name in "abc"})
    assert found.about == "key b"


def test_a_template_reports_file_and_exit_code(raftreg_here, sent, tmp_path):
    source, target = tmp_path / "in.j2", tmp_path / "out"
    source.write_text("text")
    raftreg_here("template", "--template", f"{source}:{target}:sh -c 'echo secret; exit 7'")
    cause = "sh exited with code 7 (2 times in a row)"
    assert sent[0] == (f"raftreg template {source}", f"The command of {target}", cause)


def test_a_watch_reports_its_handler_after_the_second_change(raftreg_here, sent):
    changes = ("sh", "-c", '"$@"; exit 7', "sh", *command_line("kv", "put", "k", "v"))
    raftreg_here("watch", "--type", "key", "--key", "k", "--", *changes)
    cause = "sh exited with code 7 (2 times in a row)"
    assert sent[0] == ("raftreg watch k", "The handler", cause)
