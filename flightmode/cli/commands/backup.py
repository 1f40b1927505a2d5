"""`flightmode backup`: list the backups, make one, or test a restore."""

import asyncio
from itertools import groupby
from typing import Annotated, Any

import typer
from rich.table import Table

from flightmode.cli.options import AsJson, ConfigPath, TlsDirectory
from flightmode.cli.output import err, format_size, format_time, out, print_json, render_backup_status
from flightmode.cli.progress import make_progress_printer
from flightmode.cli.terminal import is_wrapping_enabled
from flightmode.model.text.format_duration import humanize_duration
from flightmode.operations.backups.list_and_request import (
    fetch_backups,
    request_backup,
    request_rehearsal,
    require_backups_configured,
)
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, load_cluster_dir
from flightmode.operations.local.formatting import describe_backup_cost

backup = typer.Typer(name="backup", help="List, make or test backups.", no_args_is_help=True)


@backup.callback()
def _backup_group() -> None:
    """List, make or test backups.

    The cluster makes backups automatically, as set in the `backup` section of flightmode.toml.
    """


@backup.command("list")
def listed(config: ConfigPath = DEFAULT_CONFIG, tls: TlsDirectory = None, json: AsJson = False) -> None:
    """List the backups, and the time ranges available for point-in-time recovery.

    Exit status: 0 a backup exists; 1 there is no backup yet; 78 backups are not configured.
    """
    cluster_dir = load_cluster_dir(config)
    require_backups_configured(cluster_dir)

    async def look() -> dict[str, Any]:
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(tls, None)) as cluster:
            return await fetch_backups(cluster)

    found = asyncio.run(look())
    if json:
        print_json(found)
    else:
        _print_backups(found, cluster_dir.config.backup.price_per_gb)
    if not found["backups"] and not (found.get("second") or {}).get("newest_backup"):
        raise typer.Exit(1)


@backup.command()
def now(
    full: Annotated[bool, typer.Option("--full", help="Back up the whole database, not only the changes.")] = False,
    wait: Annotated[float, typer.Option("--wait", help="Seconds to wait. The work continues after that.")] = 3600.0,
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    json: AsJson = False,
) -> None:
    """Take a backup now, and wait for it to complete."""
    cluster_dir = load_cluster_dir(config)
    require_backups_configured(cluster_dir)

    async def go() -> dict[str, Any]:
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(tls, None)) as cluster:
            report = make_progress_printer(json=json, words=err)
            return await request_backup(cluster, full=full, wait_s=wait, report=report)

    found = asyncio.run(go())
    if json:
        print_json(found)
    else:
        _print_backups(found, cluster_dir.config.backup.price_per_gb)


@backup.command("rehearse")
def rehearsed(
    wait: Annotated[float, typer.Option("--wait", help="Seconds to wait. The work continues after that.")] = 3600.0,
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    json: AsJson = False,
) -> None:
    """Test the newest backup: restore it on a standby, then delete the copy.

    The command waits for the first storage's result; a second storage is tested immediately afterwards. The cluster
    also does this automatically: see rehearse_every_days in flightmode.toml.
    """
    cluster_dir = load_cluster_dir(config)
    require_backups_configured(cluster_dir)

    async def go() -> dict[str, Any]:
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(tls, None)) as cluster:
            return await request_rehearsal(cluster, wait_s=wait, report=make_progress_printer(json=json, words=err))

    found = asyncio.run(go())
    if found.get("second") is not None:
        err.print("this has verified the first storage. The second is rehearsed next: flightmode backup list")
    if json:
        print_json(found)
    else:
        _print_backups(found, cluster_dir.config.backup.price_per_gb)


def _print_backups(found: dict[str, Any], price: float) -> None:
    if found["backups"]:
        out.print(_build_backups_table(found["backups"]))
    for abandoned, spans in groupby(found["spans"], lambda each: each.get("abandoned")):
        if abandoned:
            out.print("abandoned by a restore in place or a forced failover:")
        for span in spans:
            begin, end = (format_time(span[key]) for key in ("from_wall_s", "to_wall_s"))
            indent = "  " if abandoned else ""
            out.print(f"{indent}any second from {begin} to {end} can be restored")
    if found.get("pinned") is not None:
        out.print(
            f"backup {found['pinned']} and the WAL since then stay until a newer backup passes: "
            "flightmode backup rehearse"
        )
    for words in _describe_earlier_backups(found.get("ancestry", [])):
        out.print(words)
    for line in render_backup_status(found):
        out.print(line)
    if (second := found.get("second")) is not None and second["newest_backup"] is not None:
        out.print(f"second storage: its newest backup is {second['newest_backup']}")
    stored = found.get("stored_bytes")
    if stored:
        out.print(describe_backup_cost(stored, price))


def _describe_earlier_backups(ancestry: list[dict[str, Any]]) -> list[str]:
    """Say where the earlier backups of a cluster are that was upgraded, or made from backups."""
    if not ancestry:
        return []
    *earlier, own = ancestry
    names = ", ".join(each["stanza"] for each in earlier)
    if own.get("has_new_passphrase"):
        return [
            f"the backups got a new passphrase at {format_time(own['wall_s'])}, and are stored as {own['stanza']}",
            f"`flightmode restore --at` reads earlier moments from the backups of {names}, until those expire",
        ]
    if (old := own.get("upgraded_from")) is not None:
        return [
            f"this cluster was upgraded from PostgreSQL {old} at {format_time(own['wall_s'])}, and stores "
            f"its backups as {own['stanza']}",
            f"`flightmode restore --at` reads earlier moments from the backups of {names}, until "
            f"those expire. It needs the programs of PostgreSQL {old} for that",
        ]
    return [
        f"this cluster was made from backups at {format_time(own['wall_s'])}, and stores its own as {own['stanza']}",
        f"`flightmode restore --at` reads earlier moments from the backups of {names}. This "
        "cluster does not check or expire those: they stay until you delete them",
    ]


_OTHERS = 60
"""The width of the table without the labels."""


def _build_backups_table(backups: list[dict[str, Any]]) -> Table:
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0))
    for title in ("backup", "kind", "made", "took", "database", "stored"):
        table.add_column(title, header_style="dim")
    for each in backups:
        table.add_row(
            each["label"],
            "full" if each["kind"] == "full" else "changes",
            format_time(each["ended_wall_s"]),
            humanize_duration(each["ended_wall_s"] - each["began_wall_s"]),
            format_size(each["database_bytes"]),
            format_size(each["stored_bytes"]),
        )
    if is_wrapping_enabled() and out.width < _OTHERS + max(len(each["label"]) for each in backups):
        # Leave out `took` and `database`, so that each backup keeps one line.
        del table.columns[3:5]
    return table
