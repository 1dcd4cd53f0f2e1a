"""Names of log events."""

import re

from tests.packaging.test_tree import ROOT, SHIPPED

LIBRARIES = {ROOT / "raftreg" / "client", ROOT / "raftreg" / "service"}


def test_log_events_are_named_in_snake_case() -> None:
    """One form for servers and agents makes logs easy to search.

    "Request finished" is the line of Consul's log that `agent/monitor` repeats. The Python client
    and `raftreg.service` write sentences, for the log of the user's program.
    """
    call = re.compile(r'log\.(?:debug|info|warning|error|exception)\(\s*"([^"]+)"')
    files = [file for file in SHIPPED if LIBRARIES.isdisjoint(file.parents)]
    events = {event for file in files for event in call.findall(file.read_text())}
    assert len(events) > 50
    sentences = {event for event in events if not re.fullmatch(r"[a-z0-9_]+", event)}
    assert sorted(sentences - {"Request finished"}) == []
