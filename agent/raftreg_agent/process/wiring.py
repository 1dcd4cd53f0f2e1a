"""Sets up the watch over this process, and its reloads."""

from raftreg_agent.access.tokens import ProcessTokens
from raftreg_agent.parts import Context, Parts
from raftreg_agent.process.file_reload import FileReload
from raftreg_agent.process.watch import ProcessWatch
from raftreg_agent.registration.host import Host


def setup(
    context: Context, parts: Parts, tokens: ProcessTokens, host: Host
) -> tuple[ProcessWatch, FileReload]:
    """Report problems with the limits and files of this process."""
    watch = ProcessWatch(context.settings, host, context.clock.monotonic)
    reload = FileReload(context, tokens, host, watch)
    parts.loop("limits and files", lambda: watch.run(reload.reloader))
    parts.problems(watch.problems)
    return watch, reload
