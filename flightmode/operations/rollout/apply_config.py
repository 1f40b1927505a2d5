"""Applies an edited flightmode.toml to a running cluster: reloads first, then restarts."""

import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from flightmode.errors import RequestUnfinished, StepFailed
from flightmode.operations.clients.ssh import remotes_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Report
from flightmode.operations.rollout.databases import Databases
from flightmode.operations.rollout.rolling import Rolling
from flightmode.postgres.sql.login import PINNED
from flightmode.provision.apply import plan_all
from flightmode.provision.release.wheels import NOTHING_NEW
from flightmode.provision.rollout.postgres_order import (
    DIRECTIONS,
    Restart,
    Turn,
    not_taken,
    order,
    shrinks,
)


@dataclass(frozen=True, slots=True)
class Applied:
    """All machines have the file, and no setting waits for a restart."""

    steps: int
    restarts: tuple[Restart, ...]


def files_only(
    here: ClusterDir,
    *,
    wait_s: float,
    report: Report,
    goes_on: Sequence[Path] = (),
    with_app: bool = False,
) -> Rolling:
    """A rolling change of configuration files; each machine keeps its version of Flightmode."""
    planner = partial(plan_all, here.config, release=None)
    return Rolling(
        here, planner, NOTHING_NEW, wait_s=wait_s, report=report, goes_on=goes_on, with_app=with_app
    )


async def apply_settings(here: ClusterDir, *, wait_s: float, report: Report) -> Applied:
    """Install the file on all machines, then reload and restart.

    May be repeated after any failure.

    Raises RequestWrong, RequestRefused, RequestUnfinished, StepFailed, EntryUnfinished.
    """
    rolling = files_only(here, wait_s=wait_s, report=report, with_app=True)
    # Have every node's PostgreSQL check the settings before the first node gets them.
    await rolling.plans(rolling.order(await rolling.primary()))
    databases = Databases(here, wait_s, report)
    await databases.before()
    steps = await rolling.all(primary_last=False)
    await reload_all(rolling)
    restarts = await _restarts(here, rolling)
    for each in restarts:
        if each.turn is Turn.SWITCH_OVER:
            rolling.tell(f"switch over from {each.node} to its standby")
            await rolling.switch_over(each.node)
        else:
            rolling.tell(f"restart PostgreSQL on {each.node}")
            await rolling.ask("/restart", each.node)
        _runs_with_them(await rolling.status(), each.node, here.path)
    left = {name: names for name, names in _waiting(await rolling.status()).items() if names}
    if left:
        text = f"these settings still need a restart: {left}; run the command again to continue"
        raise RequestUnfinished(text, hint="flightmode config apply")
    await databases.after()
    rolling.removed.check(here)
    return Applied(steps + databases.steps, tuple(restarts))


def _runs_with_them(status: dict[str, Any], name: str, path: Path) -> None:
    """Raise StepFailed if the server failed to start with the new settings,
    and has the old ones."""
    refused = not_taken(status, name)
    if refused:
        text = f"{name}: {'; '.join(refused)}; no other node was restarted. {path} still has "
        text += "these settings: fix them, or the next `flightmode config apply` tries them again"
        raise StepFailed(text, hint="flightmode logs")


async def reload_all(rolling: Rolling) -> None:
    """Make every PostgreSQL reload its settings, access rules and certificates."""
    for name in _waiting(await rolling.status()):
        await rolling.ask("/reload", name)


def _waiting(status: dict[str, Any]) -> dict[str, tuple[str, ...]]:
    """For each database node the settings that wait for a restart."""
    nodes = (node for node in status["nodes"] if node["kind"] != "witness")
    return {node["name"]: tuple(node["pending_restart"]) for node in nodes}


async def _restarts(here: ClusterDir, rolling: Rolling) -> list[Restart]:
    """Plan the order of PostgreSQL's restarts.  Raises RequestWrong, StepFailed."""
    primary, waiting = await rolling.primary(), _waiting(await rolling.status())
    if not any(waiting.values()):
        return []
    return order(waiting, primary, primary_first=shrinks(await _directions(here, rolling, primary)))


async def _directions(here: ClusterDir, rolling: Rolling, primary: str) -> dict[str, int]:
    """Return whether each setting that must not be lower on a standby grows or shrinks."""
    host, config = rolling.wanted(primary), here.config
    port = str(config.nodes[primary].postgres_port)
    asked = ["runuser", "-u", config.postgres.user, "--", "psql", "-h", host.socket_dir, "-p", port]
    command = shlex.join([*asked, "-d", f"options='{PINNED}'", "-XqAt", "-F", " ", "-f", "-"])
    async with remotes_of(here, [host]) as remotes:
        answer = await remotes[primary].run(command, stdin=DIRECTIONS.encode())
    if answer.status != 0:
        raise StepFailed(f"could not ask {primary} which settings change: {answer.err.strip()}")
    pairs = (line.split() for line in answer.out.splitlines())
    return {name: int(sign) for name, sign in pairs}
