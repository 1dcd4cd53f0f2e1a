"""`raftreg kv export` and `raftreg kv import`."""

from pathlib import Path
from typing import TYPE_CHECKING

import click
from msgspec.structs import replace

from raftreg.client.api import RegistryClient
from raftreg.client.tls import TlsOptions
from raftreg.wording import listed
from raftreg_cli.call import Call, in_datacenter, with_client
from raftreg_cli.harms import confirm, harms
from raftreg_cli.history.reading import moment_option, note, reads_history
from raftreg_cli.kv import bulk as kv_bulk
from raftreg_cli.kv import etcd_import
from raftreg_cli.kv.etcd import Etcd, confirm_losses, report
from raftreg_cli.kv.import_report import reported, show_plan
from raftreg_cli.kv.names import bare, keep_slash_option, meant
from raftreg_cli.output import printable, progress
from raftreg_cli.values import not_blank

if TYPE_CHECKING:
    from raftreg.client.history.api import Moment


@click.command("export")
@click.argument("prefix", default="")
@click.option(
    "--file", "target", type=click.Path(path_type=Path), help="File to write instead of stdout."
)
@moment_option("--at", "Export the entries at this time")
@keep_slash_option
@harms("exports no key, or lacks keys that the token may not read")
@in_datacenter
@with_client
@reads_history
async def export(call: Call, prefix: str, target: Path | None, at: Moment | None) -> None:
    """Write all entries under PREFIX as JSON, in the format of `consul kv export`.

    A new --file is private. A replaced one stays as FILE.previous, if it differs. Keys may change
    during the export. For a backup use `raftreg snapshot save`.
    """
    target = None if target == Path("-") else target
    count = await kv_bulk.export(call.client, await meant(call, prefix), target, at)
    if target:
        call.show({"exported": count, "file": str(target)}, f"Exported {count} keys to {target}.")


@click.command("import")
@click.argument("source", default="-")
@click.option("--prefix", type=not_blank, help="Prefix for every key; staging means staging/.")
@click.option("--etcd", metavar="URL", help="Import from etcd at these URLs, separated by commas.")
@click.option("--etcd-prefix", type=not_blank, help="Only etcd's keys with this prefix.")
@click.option("--etcd-ca-file", default="", metavar="FILE", help="CA of etcd's members.")
@click.option("--etcd-cert", default="", metavar="FILE", help="Client certificate for etcd.")
@click.option("--etcd-key", default="", metavar="FILE", help="Private key of that certificate.")
@click.option("--follow", is_flag=True, help="With --etcd: keep importing later changes.")
@click.option("--dry-run", is_flag=True, help="Only name the keys to create and to replace.")
@keep_slash_option
@harms("leaves out keys of etcd, or drops the leading slash of a file's keys")
@in_datacenter
@with_client
async def import_(
    call: Call,
    /,
    source: str,
    prefix: str | None,
    etcd: str | None,
    etcd_prefix: str | None,
    follow: bool,
    dry_run: bool,
    **files: str,
) -> None:
    """Write all entries of SOURCE, a FILE or @FILE made by `kv export` (default: stdin).

    Existing keys are overwritten; the command counts them, and prints the undo. All entries are
    checked first, and then written in concurrent batches; a batch that is refused changes nothing.
    SOURCE may also be the response of `/v1/kv/?recurse`, or the output of
    `etcdctl get --prefix KEY -w json`. A leading slash of etcd's keys is removed, and those with a
    lease are not imported.
    """
    if follow and dry_run:
        raise click.UsageError("--follow and --dry-run exclude each other")
    prefix = await meant(call, prefix + "/" * prefix[-1].isalnum() if prefix else "")
    if etcd is not None:
        if source != "-":
            raise click.UsageError("SOURCE and --etcd exclude each other")
        tls = TlsOptions(
            enabled=False,
            ca_file=files["etcd_ca_file"],
            client_cert=files["etcd_cert"],
            client_key=files["etcd_key"],
        )
        async with RegistryClient(etcd.split(","), token="", tls=tls) as members:
            copier = etcd_import.Copier(Etcd(members, etcd_prefix or ""), call.client, prefix)
            if dry_run:
                show_plan(call, await copier.plan())
            else:
                await etcd_import.run(call, copier, follow=follow)
        return
    if follow or etcd_prefix:
        raise click.UsageError("--follow and --etcd-prefix need --etcd")
    await _import_file(call, source, prefix, dry_run=dry_run)


async def _import_file(call: Call, source: str, prefix: str, *, dry_run: bool) -> None:
    found = kv_bulk.read_entries(source, prefix)
    entries = [replace(e, key=bare(e.key)) if e.key[0] == "/" else e for e in found.entries]
    await kv_bulk.refuse_emptying(call.client, entries)
    report(found.left_out)
    last = {entry.key: entry for entry in entries}
    if differing := {entry.key: None for entry in entries if entry != last[entry.key]}:
        note(printable(f"Entries differ for {listed([*differing])}: the last one counts."))
    if dry_run:
        show_plan(call, await kv_bulk.plan(call.client, entries))
        return
    confirm_losses(found.left_out)
    if renamed := [old.key for old, new in zip(found.entries, entries, strict=True) if old != new]:
        confirm(f"Without --keep-slash, {listed(renamed)} would lose the leading slash.")
    async with reported(call) as tally:
        with progress("importing keys", len(entries)) as advance:
            await kv_bulk.import_entries(call.client, entries, advance, tally)
        call.show({"imported": len(entries)}, f"Imported {len(entries)} keys.")
