"""`flightmode releases`: the application's releases, with their deploys and rollbacks."""

from collections.abc import Sequence
from dataclasses import asdict

import typer
from rich.table import Table

from flightmode.cli.cancel_on_signal import run_cancellable
from flightmode.cli.choose_ci_access import choose_ci_access
from flightmode.cli.options import AsJson, ConfigPath
from flightmode.cli.output import err, out, print_json
from flightmode.cli.progress import make_progress_printer
from flightmode.model.text.printable import escape_unprintable
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, load_cluster_dir
from flightmode.operations.local.formatting import format_time
from flightmode.parts.app.deploy.orders.commands import CiOrders, OwnerOrders
from flightmode.parts.app.deploy.over_ssh import Deployer
from flightmode.parts.app.deploy.rules.kept_releases import ReleaseListEntry, list_releases


def releases(context: typer.Context, config: ConfigPath = DEFAULT_CONFIG, json: AsJson = False) -> None:
    """List the application's releases: who deployed or rolled back, when, and with what outcome.

    `flightmode rollback RELEASE` goes to any release that the machines keep. If the nodes or etcd are unreachable,
    the command asks the machines over SSH, which know only the names.
    """
    report = make_progress_printer(json=json, words=err)
    access = choose_ci_access(context)
    orders = CiOrders(access, report) if access else OwnerOrders(Deployer(load_cluster_dir(config), report))
    entries = list_releases(run_cancellable(orders.fetch_record()))
    if json:
        print_json({"releases": [asdict(entry) for entry in entries]})
    elif entries:
        _print_releases(entries)
    else:
        out.print("There is no release yet. In your project's directory: flightmode deploy")


def _print_releases(entries: Sequence[ReleaseListEntry]) -> None:
    table = Table(box=None, pad_edge=False, padding=(0, 2, 0, 0))
    for title in ("release", "state", "action", "by", "when", "outcome"):
        # A name is copied into `rollback`, so it stays whole.
        table.add_column(title, header_style="dim", no_wrap=title == "release", overflow="fold")
    listed = set[str]()
    for entry in entries:
        state = entry.state if entry.state and entry.release not in listed else ""
        listed.add(entry.release)
        when = "unknown" if entry.wall_s is None else format_time(entry.wall_s)
        outcome = entry.outcome if entry.code is None else f"{entry.outcome} ({entry.code})"
        cells = (entry.release or "-", state, entry.action, entry.by or "unknown", when, outcome)
        table.add_row(*map(escape_unprintable, cells))
    out.print(table)
    for entry in entries:
        if entry.cause:
            out.print(escape_unprintable(f"{entry.code} {entry.release or entry.action}: {entry.cause}"))
