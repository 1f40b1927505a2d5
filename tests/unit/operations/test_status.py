"""`flightmode status` is green only if the backups, the alerts and the releases are well too."""

import json
from pathlib import Path
from types import SimpleNamespace
from typing import cast

import pytest

from flightmode.cli.output import render_status
from flightmode.cli.terminal import out
from flightmode.errors import NodeUnreachable
from flightmode.operations.checks.not_green_reasons import list_concerns
from flightmode.operations.clients.api import ClusterClient, NodeResponse
from flightmode.operations.local.node_addresses import QuickConfig
from flightmode.operations.status import fetch_full_status
from tests.unit.operations.status_setup import GREEN, RECORDED, Body, Nodes
from tests.unit.statuses import status_of

BACKUPS: Body = {
    "wall_s": 100.0,
    "newest_wall_s": 90.0,
    "spans": [],
    **dict.fromkeys(("damage", "running", "problem", "rehearsal_problem", "rehearsed_wall_s")),
}
DAMAGED = BACKUPS | {"damage": "the database has damaged pages"}
MACHINE: Body = {
    "wall_s": json.loads(RECORDED.read_text())["wall_s"],
    "cores": 1,
    "memory_size": 1,
    "disk_size": 1,
    "hours": [],
}
BEHIND: Body = {
    "installed": "new",
    "installed_wall_s": 1.0,
    "processes": [{"name": name, "release": "old"} for name in ("agent", "API", "steward")],
    "proxies": {},
}


async def seen_on(nodes: Nodes, home: Path = RECORDED.parent) -> tuple[Body, str]:
    here = cast(
        "QuickConfig",
        SimpleNamespace(
            path=home / "flightmode.toml",
            makes_backups=True,
            requires_backups=True,
            calls_people=True,
            tables=(),
            backup_pace={},
        ),
    )
    seen = await fetch_full_status(here, cast("ClusterClient", nodes))
    with out.capture() as shown:
        out.print(render_status(seen))
    return seen, " ".join(shown.get().split())


async def test_a_restart_that_is_due_is_shown_with_its_command_and_is_no_concern() -> None:
    stale = ["flightmode-etcd.service", "flightmode-fence.service"]
    nodes = [
        {"node": "ams", "reboot": "", "updates": 0, "stale": stale},
        {"node": "fra", "reboot": "", "updates": 0},
        {"node": "removed", "reboot": "libc6", "updates": 0},
    ]
    seen, shown = await seen_on(Nodes([BACKUPS], readings={"nodes": [MACHINE | each for each in nodes]}))
    due = "ams needs a restart after an update: etcd, PostgreSQL"
    assert (seen["green"], seen["updates_due"]) == (True, [due])
    assert f"updates: {due} next: flightmode upgrade --system" in shown


async def test_it_stays_green_if_all_is_well() -> None:
    seen, shown = await seen_on(Nodes([BACKUPS]))
    assert (seen["green"], list_concerns(status_of(seen)), shown.startswith(GREEN)) == (True, [], True)


@pytest.mark.parametrize(
    ("nodes", "words"),
    [
        (Nodes([DAMAGED]), "damaged pages"),
        (Nodes([]), "backups: their state is unknown: no node answers"),
        (Nodes([BACKUPS], speaks=False), "could not alert anyone"),
        (Nodes([BACKUPS], processes=BEHIND), "runs old, not new"),
    ],
    ids=["damage", "no answer", "mute", "behind"],
)
async def test_the_first_line_and_the_json_agree_with_strict(nodes: Nodes, words: str) -> None:
    seen, shown = await seen_on(nodes)
    assert list_concerns(status_of(seen))
    assert seen["green"] is False
    assert GREEN not in shown
    assert words in shown


async def test_a_failed_refresh_of_apt_is_shown() -> None:
    nodes = [{"node": "ams", "reboot": "", "updates": 0, "unseen": "apt has failed"}]
    _, shown = await seen_on(Nodes([BACKUPS], readings={"nodes": [MACHINE | each for each in nodes]}))
    assert "updates: it is unknown which updates ams needs: apt has failed" in shown


@pytest.mark.parametrize("answers", [True, False])
async def test_readings_that_cannot_be_read_are_not_green(answers: bool) -> None:
    class Failing(Nodes):
        async def get(self, node: str, path: str) -> NodeResponse:
            if path == "/readings" and not answers:
                raise NodeUnreachable("it takes too long")
            return NodeResponse(node, 503, {}) if path == "/readings" else await super().get(node, path)

    seen, _ = await seen_on(Failing([BACKUPS]))
    assert (seen["green"], list_concerns(status_of(seen))) == (False, ["FM680"])


@pytest.mark.parametrize("key", ["damage", "wal_damage"])
async def test_damage_is_shown_once(key: str) -> None:
    _, shown = await seen_on(Nodes([BACKUPS | {key: "a bit has flipped"}]))
    assert shown.count("a bit has flipped") == 1
