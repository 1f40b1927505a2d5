"""The setup that `test_guard.py` shares with other tests."""

from dataclasses import replace

from flightmode.parts.drills.rules.cluster_snapshot import (
    BackupSnapshot,
    DrillEntrySnapshot,
    DrillSnapshot,
    NodeSnapshot,
)
from tests.unit.views import POLICY, STATE, WALL_S

NODES = tuple(NodeSnapshot(each.name) for each in POLICY.nodes)
BACKUPS = BackupSnapshot(600, WALL_S - 600)
WELL = DrillSnapshot(
    "ams",
    WALL_S,
    replace(POLICY, people=("jo", "al")),
    STATE,
    "ams",
    NODES,
    backups=BACKUPS,
    entries=(DrillEntrySnapshot("web1"), DrillEntrySnapshot("web2")),
    proxies=("web1",),
)
