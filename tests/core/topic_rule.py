"""The plain rule for topics, with which tests compare the indexes of `WatchHub`."""

from raftreg.core.changes import ALL, Topic


def covers(waiting: Topic, published: Topic) -> bool:
    """Return True if a published topic wakes a watcher that waits for the topic `waiting`."""
    kind, name = published
    if published in (ALL, waiting):
        return True
    wanted_kind, wanted = waiting
    if wanted_kind == "kv-prefix":
        if kind == "kv":
            return name.startswith(wanted)
        return kind == "kv-tree" and (name.startswith(wanted) or wanted.startswith(name))
    return wanted_kind == "kv" and kind == "kv-tree" and wanted.startswith(name)
