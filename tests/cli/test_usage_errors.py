from structlog.testing import capture_logs

from raftreg_cli.mistakes import Mistake, MistakeLog

PORT = Mistake("Service shop/web", "no port is named admin")
NAME = Mistake("container db", "x" * 10_000)


def test_a_mistake_is_logged_once_and_again_when_it_returns():
    log = MistakeLog()
    with capture_logs() as lines:
        for present in ([PORT, PORT], [PORT, NAME], [NAME], [PORT, NAME]):
            log.update(present)
    assert [line["object"] for line in lines] == [PORT.subject, NAME.subject, PORT.subject]
    assert len(lines[1]["reason"]) == 400
