"""Times as people type them."""

import re
from datetime import UTC, datetime, timedelta

import pytest

from raftreg_cli.history.times import parse_moment, time_text

NOW = datetime(2026, 12, 30, 14, tzinfo=UTC)


@pytest.mark.parametrize(
    ("meant", "texts"),
    [
        (8841, ["8841", "index 8841"]),
        (timedelta(minutes=10), ["10m", " 10m  ago", "10 minutes ago", "-10min", "600000ms"]),
        (timedelta(hours=36), ["1d12h", "1.5 days", "1d 12h old"]),
        (timedelta(0), ["now"]),
        ("2026-12-30T11:03Z", ["12:03", "12:03:00 CET", "11:03 utc", "12:03pm", "6:03 -05:00"]),
        ("2026-12-29T11:03Z", ["2026-12-29 12:03", "yesterday 12:03", "2026-12-29 13:03 UTC+2"]),
        ("2026-12-28T23:00Z", ["2026-12-29", "yesterday", "yesterday 12 am"]),
        ("2026-12-29T11:03:00.5Z", ["2026-12-29T11:03:00.500Z", "2026-12-29T12:03:00,5+01:00"]),
        ("2026-12-30T12:00Z", ["01:00 +13"]),
        ("2026-10-25T00:30Z", ["2026-10-25 02:30 CEST", "2026-10-25 02:30:00 +0200"]),
    ],
)
def test_forms(meant, texts):
    expected = datetime.fromisoformat(meant) if isinstance(meant, str) else meant
    assert [parse_moment(text, NOW) for text in texts] == [expected] * len(texts)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("2026-10-25 02:30", "repeats that time; write '2026-10-25 02:30:00 +0200' or"),
        ("2026-03-29 02:30", "skips that time"),
        ("23:50", "for yesterday write '2026-12-29 23:50'"),
        ("12:03 IST", "IST is not the local zone"),
        ("12:03 +99", "write UTC or an offset"),
        *(
            (text, "year-month-day")
            for text in ("03/04/2026", "", "0930", "12.03", "25:00", "13pm", "1M", "2026-02-30")
        ),
    ],
)
def test_an_ambiguous_time_gets_advice_that_works(text, message):
    with pytest.raises(ValueError, match=re.escape(message)) as raised:
        parse_moment(text, NOW)
    for advice in re.findall("'(.*?)'", str(raised.value)):
        assert parse_moment(advice, NOW) < NOW


@pytest.mark.parametrize(
    "name", ["UTC0", "GMT0BST,M3.5.0/1,M10.5.0", "<+0545>-5:45", "<-03>3", "ChST-10", "AMT4"]
)
def test_printed_times_can_be_typed(zone, name):
    zone(name)
    for hours in range(24 * 70):
        moment = NOW - timedelta(hours=hours)
        assert parse_moment(time_text(moment, NOW), NOW) == moment


def test_only_another_day_has_a_date():
    assert time_text(NOW - timedelta(hours=15), NOW) == "00:00:00 CET"
    assert time_text(NOW - timedelta(hours=16), NOW) == "2026-12-29 23:00:00 CET"
