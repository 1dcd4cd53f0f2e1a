"""Follows the steps of a page in a shell of the lab."""

from tests.docs.page import Step, host_steps
from tests.support.shell import Shell
from tests.support.waiting import until
from tests.support.wheel import ROOT

#: Commands that change nothing, besides those that `Step.only_reads` knows.
_READS = ("docker compose exec ", "kubectl get ", "kubectl exec ", "kubectl logs ")


async def follow(shell: Shell, page: str, *headings: str) -> None:
    """Run the steps below these headings, and compare their output with that of the page.

    Variables that a step exports stay in the shell. A step that only reads is repeated until its
    output is as shown, since a reader is slower than a test.
    """
    steps = host_steps((ROOT / page).read_text())
    for step in (step for heading in headings for step in steps[heading]):
        if step.only_reads or step.command.startswith(_READS):
            where = f"{page}:{step.line}"
            await until(where, lambda step=step: _run(shell, step), limit_s=180, poll_s=1)
        else:
            await _run(shell, step)


async def _run(shell: Shell, step: Step) -> bool:
    result = await shell.attempt(f"{{ {step.command}\n}} 2>&1 && env -0 >&2")
    where = f"line {step.line}: {step.command}"
    assert result.code == 0, f"{where}\n{result.output}[{result.code}]"
    assert step.accepts(result.output), f"{where}\nshown:\n{step.shown}printed:\n{result.output}"
    shell.environment = dict(each.split("=", 1) for each in result.errors.split("\0") if each)
    return True
