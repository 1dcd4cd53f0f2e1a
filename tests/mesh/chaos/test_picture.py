"""The picture of a report."""

from raftreg.mesh.chaos.picture import COLUMNS, columns, lines, svg


def _point(errors=0, p99=100.0):
    return {"Calls": 100, "Errors": errors, "P99Ms": p99}


def test_a_column_has_the_worst_of_its_windows():
    """A long experiment has more windows than columns."""
    points = [_point(), _point(errors=2), _point(p99=300.0)] * COLUMNS
    assert columns(points) == [(2.0, 300.0)] * COLUMNS


def test_the_text_shows_where_callers_noticed_the_fault():
    """One bad window during the fault."""
    during = [_point(), _point(errors=2, p99=300.0), _point()]
    text = list(
        lines({"StepSeconds": 5, "Before": [_point()] * 12, "During": during, "After": [_point()]})
    )
    assert text == [
        "                 before       during       after",
        "errors      2 % |............|.#.         |.           |",
        "            1 % |............|...         |.           |",
        "            0 % |############|#.#         |#           |",
        "p99      300 ms |............|.#.         |.           |",
        "         200 ms |............|...         |.           |",
        "         100 ms |############|#.#         |#           |",
        "time             -60 s        0 s          15 s",
        "one column       5 s          5 s          5 s",
    ]


def test_a_value_that_never_changed_has_one_row():
    """As errors have in a good experiment."""
    same = {"StepSeconds": 5, "Before": [_point()], "During": [_point()] * 2, "After": []}
    errors = list(lines(same))[1]
    assert errors == "errors      0 % |#           |##          |            |"


def test_an_empty_report_has_a_picture_too():
    """An experiment that ended before its first window."""
    empty = {"StepSeconds": 5, "Before": [], "During": [], "After": []}
    assert len(list(lines(empty))) == 5
    assert svg(empty).startswith("<svg")
