"""The log of a process gets no text that a program wrote, and no secret."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from raftreg.http.request_log import log_request

ROOT = Path(__file__).parents[3]
#: Attributes and variables that hold such texts.
FOREIGN = {"output", "notes", "headers", "stdout", "stderr", "payload", "arguments", "command"}
PROGRAM = """
import asyncio, logging, structlog
from raftreg_cli.processes import logs

logs.configure("text", "debug")
log, secret = structlog.get_logger(), "hunter" + "2"
log.info("a", reason=f"GET https://me:{secret}@host/path?mine={secret}: 500")
log.info("b", servers=[f"https://me:{secret}@host"])
try:
    try:
        {}[secret]
    except KeyError:
        raise ExceptionGroup("tasks", [ValueError(secret), OSError(2, "No such file", secret)])
except Exception:
    log.exception("c")
try:
    int(secret)
except ValueError:
    logging.getLogger("library").exception("d")

async def main():
    asyncio.get_running_loop().call_soon(int, secret)
    await asyncio.sleep(0)

asyncio.run(main())
"""


def test_no_log_call_has_a_foreign_text_as_a_field():
    found = [
        f"{path.relative_to(ROOT)}:{node.lineno}"
        for folder in ("raftreg", "agent", "cli")
        for path in (ROOT / folder).rglob("*.py")
        if "log." in (source := path.read_text())
        for call in ast.walk(ast.parse(source))
        if isinstance(call, ast.Call) and isinstance(call.func, ast.Attribute)
        if call.func.attr in ("debug", "info", "warning", "error", "critical", "exception")
        if getattr(call.func.value, "id", "") in ("log", "_log")
        for node in ast.walk(call)
        if getattr(node, "attr", getattr(node, "id", "")) in FOREIGN
    ]
    assert found == []


@pytest.mark.system
def test_urls_and_errors_are_logged_without_their_data():
    ran = subprocess.run(
        [sys.executable, "-c", PROGRAM], capture_output=True, text=True, check=True
    )
    assert "hunter2" not in ran.stderr
    for text in (
        "host/path?<redacted>: 500",
        "ValueError",
        "No such file",
        "Exception in callback",
    ):
        assert text in ran.stderr


def test_a_request_is_logged_without_the_output_of_its_check():
    with capture_logs() as lines:
        log_request("PUT", "/v1/agent/check/fail/c?note=password%3Dhunter2&dc=a", "", 0)
    assert lines[0]["url"] == "/v1/agent/check/fail/c?note=<redacted>&dc=a"
