"""Reads the steps of a Markdown page, and compares their output with what the page shows.

A page that tests run has only fenced blocks:

* `console`: lines with `$ ` are commands. A backslash continues a command, `; do` continues it up
  to `done`, and `<<'EOF'` up to `EOF`. The lines below a command are its output.
  If the prompts name hosts, as `server-1$ `, the block is left to `tests/hosts`.
* `python`: a program. A `text` block right after it is its output.
* Any other language is not run, such as `sh` for the installation.

A command must succeed, unless it ends with a comment such as `# exit code 4`. A command that ends
with `# keeps running` gets a terminal of its own. A command that ends with `&` is a job of the
shell, which later commands may kill. `unshare … bash` opens an inner shell, and `exit` closes it.

Output is compared line by line. Spacing, IP addresses, ids, times, rates and revisions may differ.
`…` stands for any text in a line; alone, it stands for any number of lines. Where the page shows
no output, only the exit code counts.
"""

import re
import shlex
from dataclasses import dataclass, replace

KEEPS_RUNNING = "# keeps running"
ANYTHING = "…"
_FENCE = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
_INDENTED = re.compile(r"^\n( {4}\S.*)", re.MULTILINE)
_COMMAND = re.compile(
    r"^([\w-]*)\$ +"
    r"(.*; do\n(?:.*\n)*?done|.*<<'EOF'\n(?:.*\n)*?EOF|(?:.*\\\n)*.*)\n"
    r"((?:(?![\w-]*\$ ).*\n)*)",
    re.MULTILINE,
)
_EXIT_CODE = re.compile(r"# exit code (\d+)$")
_HOST_PROMPT = re.compile(r"[\w-]+\$ ")
#: Commands that change nothing. A reader is slower than a test, so these may be repeated.
#: `on HOST` is the function by which docs/start.md runs a command on a simulated host.
_READS = re.compile(
    r"(sudo |on \S+ )?(curl(?!.* -[XdT])|dig|cat [\w./]+|tail|python3 client\.py|raftreg "
    r"(lookup|why|status|members|health|services list|session list|kv get|kv list|mesh top"
    r"|datacenter list)) "
)
_VARYING = {
    "<id>": r"\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b",
    "<time>": r"\b(\d{4}-\d\d-\d\d[T ])?\d\d:\d\d:\d\d[\d.]*Z?|\b[\d.]+ ?(µs|ms|s|min)\b",
    "<address>": r"\b\d{1,3}(\.\d{1,3}){3}\b",
    "<rate>": r"[\d.]+/s\b",
    "<revision>": r"\b(revision|index) \d+",
}


@dataclass(frozen=True)
class Step:
    """A command of a page, at a line, with the output that the page shows."""

    line: int
    command: str
    shown: str = ""
    only_reads: bool = False
    host: str = ""

    @property
    def keeps_running(self) -> bool:
        """True if the reader goes on in another terminal."""
        return self.command.endswith(KEEPS_RUNNING)

    @property
    def is_job(self) -> bool:
        """True if the command runs in the background of the reader's shell."""
        return self.command.endswith("&")

    @property
    def shell_levels(self) -> int:
        """1 if the command opens an inner shell, -1 if it closes one, else 0."""
        if self.command == "exit":
            return -1
        return 1 if re.fullmatch(r"(?s)unshare .* bash'?", self.command) else 0

    @property
    def exit_code(self) -> int:
        """The exit code that the page shows; 0 if it shows none."""
        shown = _EXIT_CODE.search(self.command)
        return int(shown[1]) if shown else 0

    def accepts(self, output: str) -> bool:
        """Return whether output is as shown. A job or a command that keeps running may say more."""
        lines = _normalised(self.shown) or [ANYTHING]
        if self.keeps_running or self.is_job:
            lines = [ANYTHING, *lines, ANYTHING]
        pattern = "".join(
            r"(?:.*\n)*" if line == ANYTHING else re.escape(line).replace(ANYTHING, ".*") + r"\n"
            for line in lines
        )
        return bool(re.fullmatch(pattern, "".join(f"{line}\n" for line in _normalised(output))))


def steps(page: str) -> list[Step]:
    """Return the steps of a page in their order.

    Raises:
        ValueError: A block is indented or has no first command, so that it would not be run.
    """
    if indented := _INDENTED.search(_FENCE.sub("", page)):
        raise ValueError(f"put this block into fences: {indented[1].strip()}")
    found: list[Step] = []
    before = ""
    for block in _FENCE.finditer(page):
        language, text = block.groups()
        line = page.count("\n", 0, block.start(2)) + 1
        if language == "console" and not _HOST_PROMPT.match(text):
            found += _commands(text, line)
        elif language == "python":
            found.append(Step(line, f"python3 -c {shlex.quote(text)}", only_reads=True))
        elif (before, language) == ("python", "text"):
            found[-1] = replace(found[-1], shown=text)
        before = language
    return found


def host_steps(page: str) -> dict[str, list[Step]]:
    """Return the steps whose prompts name a host, by the heading above them."""
    found: dict[str, list[Step]] = {}
    for block in _FENCE.finditer(page):
        if block[1] == "console" and _HOST_PROMPT.match(block[2]):
            prose = _FENCE.sub("", page[: block.start()])
            heading = re.findall(r"^#+ (.+)", prose, re.MULTILINE)[-1]
            line = page.count("\n", 0, block.start(2)) + 1
            found.setdefault(heading, []).extend(_commands(block[2], line))
    return found


def not_run(page: str) -> list[str]:
    """Return the lines of the blocks that are neither run nor compared."""
    blocks = _FENCE.findall(page)
    kept = (text for language, text in blocks if language not in {"console", "python", "text"})
    return "".join(kept).splitlines()


def _commands(text: str, line: int) -> list[Step]:
    if not _COMMAND.match(text):
        raise ValueError(f"line {line}: a console block begins with `$ `")
    return [
        Step(
            line + text.count("\n", 0, each.start()),
            command=each[2],
            shown=each[3],
            only_reads=bool(_READS.match(f"{each[2]} ")),
            host=each[1],
        )
        for each in _COMMAND.finditer(text)
    ]


def _normalised(text: str) -> list[str]:
    for name, pattern in _VARYING.items():
        text = re.sub(pattern, name, text)
    return [" ".join(line.split()) for line in text.splitlines() if line.strip()]
