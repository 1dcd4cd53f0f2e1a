"""`raftreg config export`: writes the entries of a cluster to files."""

import hashlib
import shutil
from collections.abc import Container, Mapping
from pathlib import Path
from typing import Final
from urllib.parse import quote

import click

from raftreg.core.config.entries import KINDS
from raftreg.core.config.entry_history import SECRETS
from raftreg.core.config.entry_table import Key
from raftreg.errors import ConfigurationError, NotFound
from raftreg.wording import counted
from raftreg_cli.call import Call, with_client
from raftreg_cli.config.cut_calls import warn
from raftreg_cli.config.stored import Stored, cluster_id, read_present
from raftreg_cli.harms import harmless
from raftreg_cli.output import json_text, printable

_NAME_CHARS_MAX: Final = 200


@click.command()
@click.argument("folder", type=click.Path(path_type=Path))
@click.option("--owner", metavar="NAME", help="Only the entries of this owner; '' for no owner.")
@harmless
@with_client
async def export(call: Call, folder: Path, owner: str | None) -> None:
    """Write all entries to FOLDER/KIND/NAME.json, for `config write`.

    The files have nothing that the server or a rollout has added, and no private keys. FOLDER may
    have only hidden files, such as .git.
    """
    cluster = await cluster_id(call)
    present = await read_present(call, [(kind, "") for kind in KINDS])
    entries = {key: each for key, each in present.entries.items() if owner in (None, each.owner)}
    if not entries:
        raise NotFound(f"there is no entry{f' of the owner {owner!r}' if owner else ''}")
    files = _write(folder, entries)
    origin = f" from cluster {cluster}" if cluster else ""
    text = f"Exported {counted(len(files), 'file')} to {folder}{origin}."
    call.show({"Cluster": cluster, "Files": files}, printable(text))
    warn(
        f"{kind} {name} has a placeholder for its {field}: only this cluster can resolve it."
        for kind, name in entries
        for field in SECRETS.get(kind, ())
    )


def _write(folder: Path, entries: Mapping[Key, Stored]) -> list[str]:
    """Write the files, and return their names. After an error there are none.

    Raises:
        ConfigurationError: The folder has files, or can't be written.
    """
    kinds = {kind for kind, _ in entries}
    names: dict[str, str] = {}
    try:
        folder.mkdir(parents=True, exist_ok=True)
        if any(not each.name.startswith(".") for each in folder.iterdir()):
            raise ConfigurationError(f"{folder} is not empty: export to a new folder")
        try:
            for kind in kinds:
                (folder / kind).mkdir()
            for (kind, name), each in sorted(entries.items()):
                file = _file(kind, name, names)
                names[file.lower()] = str(folder / file)
                text = json_text({"Kind": kind, "Name": name, **each.body})
                (folder / file).write_bytes(f"{text}\n".encode())
        except BaseException:  # a part of the files would prune the other entries
            for kind in kinds:
                shutil.rmtree(folder / kind, ignore_errors=True)
            raise
    except OSError as error:
        raise ConfigurationError(
            f"can't write {error.filename or folder}: {error.strerror}"
        ) from error
    return list(names.values())


def _file(kind: str, name: str, taken: Container[str]) -> str:
    """Return a path that is not hidden, and not among some paths in lower case.

    A checkout may be on a file system that ignores letter case.
    """
    safe = quote(name, safe="")
    safe = f"%2E{safe[1:]}" if safe.startswith(".") else safe
    if f"{kind}/{safe}.json".lower() in taken or len(safe) > _NAME_CHARS_MAX:
        safe = f"{safe[:_NAME_CHARS_MAX]}+{hashlib.sha256(name.encode()).hexdigest()[:16]}"
    return f"{kind}/{safe}.json"
