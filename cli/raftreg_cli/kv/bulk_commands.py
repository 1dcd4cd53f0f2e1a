"""`raftreg kv export` and `raftreg kv import`."""

from __future__ import annotations

from pathlib import Path

import click

from raftreg.client.api import RegistryClient
from raftreg.client.tls import TlsOptions
from raftreg_cli.call import Call, in_datacenter, with_client
from raftreg_cli.kv import bulk as kv_bulk
from raftreg_cli.kv import etcd_import
from raftreg_cli.kv.etcd import Etcd
from raftreg_cli.kv.slash import warn_of_slash
from raftreg_cli.output import progress


@click.command("export")
@click.argument("prefix", default="")
@click.option(
    "--file", "target", type=click.Path(path_type=Path), help="File to write instead of stdout."
)
@in_datacenter
@with_client
async def export(call: Call, prefix: str, target: Path | None) -> None:
    """Write all entries under PREFIX as JSON, in the format of `consul kv export`.

    The PREFIX / means all keys. Keys may change during the export. For a backup use
    `raftreg snapshot save`.
    """
    count = await kv_bulk.export(call.client, prefix, target)
    if not count:
        click.echo(f"Warning: the export is empty: there are no keys under {prefix!r}.", err=True)
    if target:
        call.show({"exported": count, "file": str(target)}, f"Exported {count} keys to {target}.")


@click.command("import")
@click.argument("source", default="-")
@click.option("--prefix", default="", help="Prefix to add to every key.")
@click.option("--etcd", metavar="URL", help="Import from etcd at these URLs, separated by commas.")
@click.option("--etcd-prefix", default="", help="Only etcd's keys with this prefix.")
@click.option("--etcd-ca-file", default="", metavar="FILE", help="CA of etcd's members.")
@click.option("--etcd-cert", default="", metavar="FILE", help="Client certificate for etcd.")
@click.option("--etcd-key", default="", metavar="FILE", help="Private key of that certificate.")
@click.option("--follow", is_flag=True, help="With --etcd: keep importing later changes.")
@in_datacenter
@with_client
async def import_(
    call: Call,
    /,
    source: str,
    prefix: str,
    etcd: str | None,
    etcd_prefix: str,
    follow: bool,
    **files: str,
) -> None:
    """Write all entries of SOURCE, a FILE or @FILE made by `kv export` (default: stdin).

    Existing keys are overwritten. Entries are written in batches; a batch that is refused changes
    nothing. SOURCE may also be the response of `/v1/kv/?recurse`, or the output of
    `etcdctl get --prefix KEY -w json`. A leading slash of etcd's keys is removed, and those with a
    lease are not imported.
    """
    warn_of_slash(prefix)
    if etcd is not None:
        tls = TlsOptions(
            enabled=False,
            ca_file=files["etcd_ca_file"],
            client_cert=files["etcd_cert"],
            client_key=files["etcd_key"],
        )
        async with RegistryClient(etcd.split(","), token="", tls=tls) as members:
            copier = etcd_import.Copier(Etcd(members, etcd_prefix), call.client, prefix)
            await etcd_import.run(call, copier, follow=follow)
        return
    if follow:
        raise click.UsageError("--follow needs --etcd")
    entries = kv_bulk.read_entries(source, prefix)
    await kv_bulk.refuse_emptying(call.client, entries)
    with progress("importing keys", len(entries)) as advance:
        await kv_bulk.import_entries(call.client, entries, advance)
    call.show({"imported": len(entries)}, f"Imported {len(entries)} keys.")
