"""An erasure names the files that it does not reach."""

from raftreg_cli.history.copies import copies


def test_each_server_with_copies_is_named():
    servers = [
        {"Name": "s1", "Healthy": True, "Backup": {"AgeSeconds": 5}, "UndoFiles": 1},
        {"Name": "s2", "Healthy": True, "HistoryProblem": "no room"},
        {"Name": "s3", "Healthy": False},
    ]
    down, failing, kept = copies(servers)
    assert ("of s3" in down, "of s2" in failing) == (True, True)
    assert "in the backups of s1; in DATA_DIR/undo of s1; in snapshots" in kept


def test_without_the_health_of_the_servers_all_places_are_named():
    (kept,) = copies(None)
    assert ("backups" in kept, "undo" in kept) == (True, True)
