"""Moves the whole cluster to other machines while it serves."""

from typing import Any

from flightmode.config import Config, parse
from flightmode.config.edit import with_apps
from flightmode.config.entry_edit import as_in, with_entries
from flightmode.config.site import entry_machines
from flightmode.errors import RequestWrong
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Report
from flightmode.operations.nodes.move_check import check_target
from flightmode.operations.nodes.replace import Replacing
from flightmode.operations.rollout.port import Access
from flightmode.parts.entry.operations.drained import bring_back
from flightmode.parts.entry.operations.entries_leave import without_customers
from flightmode.provision.rollout.move_order import next_exchange


async def move_to(
    here: ClusterDir, text: str, name: str, access: Access, *, wait_s: float, report: Report
) -> None:
    """Replace machines until flightmode.toml equals `text`.

    `text` is the content of the file `name` at the start.  Later edits of that file were never
    checked, and are ignored.  Raises ConfigInvalid, RequestWrong,
    and what a node replacement raises.
    """
    # It will replace flightmode.toml, so its relative paths start there.
    target = parse(text, base=here.path.absolute().parent, name=name)
    if target.cluster.name != here.config.cluster.name:
        wrong = f"{name} belongs to another cluster, {target.cluster.name}"
        raise RequestWrong(wrong, hint="flightmode move --help")
    moving = Replacing(here.path, wait_s=wait_s, report=report, access=access)
    await moving.finish()
    await check_target(moving.here, target, text, access, report)
    await _exchange_all(moving, target, access, wait_s=wait_s, report=report)
    # The nodes will refuse these machines' proxies, so their applications must have no customers.
    dropped = [name for name in _apps(moving) if name not in target.provision.apps]
    serving = dropped if target.entry.domains else []
    async with without_customers(moving.here, serving, access, report):
        for each in dropped:
            has_entry = each in entry_machines(moving.here.config)
            left = "proxy and web entry are" if has_entry else "proxy is"
            report(f"{each} is no longer an application machine: its {left} left running")
        moving.rewrite(lambda _: text)
    await _bring(moving, access, wait_s=wait_s, report=report)
    for each in serving:
        await bring_back(moving.here, each, again="", wait_s=wait_s, report=report)


async def _exchange_all(
    moving: Replacing, target: Config, access: Access, *, wait_s: float, report: Report
) -> None:
    """Replace one node at a time until the nodes are those of `target`."""
    apps = {n: app for n, app in target.provision.apps.items() if n not in _apps(moving)}
    if apps:
        before, joining = moving.here.config, as_in(target, *apps)
        moving.rewrite(lambda text: with_entries(with_apps(text, apps), before, "", joining))
        await _bring(moving, access, wait_s=wait_s, report=report)
    while True:
        here = moving.here
        status = await access.status(here)
        exchange = next_exchange(here.config.nodes, target.nodes, str(status["writes"]))
        if exchange is None:
            break
        await moving.exchange(exchange, target)


async def _bring(moving: Replacing, access: Access, *, wait_s: float, report: Report) -> None:
    here = moving.here
    names = [*here.config.nodes, *here.config.provision.apps]
    await access.provision(here, names, extra={}, wait_s=wait_s, report=report)


def _apps(moving: Replacing) -> dict[str, Any]:
    return dict(moving.here.config.provision.apps)
