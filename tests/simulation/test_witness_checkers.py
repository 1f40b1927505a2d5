"""Each checker of the witness's wait finds its violation, and nothing else (S13)."""

from dataclasses import replace

import pytest

from simulator.checkers.witness import awaited_witness_has_commits, sync_mode_ignores_witness, two_disks_hold_commits
from simulator.history import Committed, History, TwoDisksPromised
from simulator.world import POLICY

SOUND = Committed(
    5.0,
    "ams",
    1,
    is_sync=False,
    witness_counts=True,
    witness_named=True,
    has_waited=True,
    on_witness=True,
    on_standby=False,
    completes_standby=True,
)


@pytest.mark.parametrize(
    ("commit", "broken"),
    [
        (SOUND, []),
        (replace(SOUND, is_sync=True), ["S2"]),
        (replace(SOUND, on_witness=False), ["S13"]),
        (replace(SOUND, on_witness=False, is_unneeded=True), []),
        (replace(SOUND, completes_standby=False, is_unneeded=True), ["S13"]),
        (replace(SOUND, has_waited=False), ["S13"]),
        (replace(SOUND, completes_standby=False), ["S13"]),
        (replace(SOUND, completes_standby=False, at_s=11.0), []),
    ],
)
def test_a_commit_is_judged(commit: Committed, broken: list[str]) -> None:
    history = History([TwoDisksPromised(0.0, 10.0), commit])
    checks = (sync_mode_ignores_witness, awaited_witness_has_commits, two_disks_hold_commits)
    assert [found.invariant for check in checks for found in check(history, POLICY)] == broken
