"""Upgrades a restored copy with the steps of the real upgrade, times them, and tries the result."""

import time
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path

from flightmode.errors import UpgradeBlocked
from flightmode.model.postgres.upgrade_disk_state import UpgradeObstacle, UpgradeWarning
from flightmode.postgres.major_upgrade import (
    compatibility_probes,
    rebuild_text_search_indexes,
    release_note_incompatibilities,
)
from flightmode.postgres.major_upgrade.probe_verdict import SET_PATH, compare_probe_results, judge_schema_check
from flightmode.postgres.major_upgrade.upgrade_steps import LocalMajorUpgrade
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.postgres.settings import PostgresConfig


async def upgrade_copy(
    copy: ScratchServer,
    own: PostgresConfig,
    major: int,
    programs: Callable[[int], Path],
    warn: Callable[[UpgradeWarning], None],
) -> float:
    """Upgrade the running copy, and start it again.  `own` is this node's server.

    Returns the seconds of the steps for which clients would wait.  Raises UpgradeBlocked if the
    new version answers differently, and PostgresError.
    """
    old = replace(own, data_dir=copy.data_dir, socket_dir=copy.room, log=copy.room / "log")
    directories = LocalMajorUpgrade(old, programs)
    await directories.prepare(major)
    expressions = await compatibility_probes.plan_schema_checks(old)
    planned = map(judge_schema_check, expressions, await compatibility_probes.run_probes(old, expressions), strict=True)
    _raise_if_obstacles([each for each in planned if each is not None], major)
    for warning in await release_note_incompatibilities.list_warnings(old, major):
        warn(warning)
    asked = await compatibility_probes.plan_probes(old, major)
    before = await compatibility_probes.run_probes(old, asked)
    await copy.stop()
    began_s = time.monotonic()
    await directories.upgrade()
    await directories.switch_data_dir()
    upgraded = ScratchServer(replace(own, bin_dir=programs(major), pg_major=major), copy.room)
    await upgraded.start()
    took_s, new = time.monotonic() - began_s, upgraded.config

    checks = await compatibility_probes.plan_index_checks(new)
    answers = await compatibility_probes.run_probes(new, (*asked, *checks))
    tried = zip((*asked, *checks), (*before, *(None for _ in checks)), answers, strict=True)
    verdicts = [compare_probe_results(*each, major) for each in tried]
    for doubt in (each for each in verdicts if isinstance(each, str)):
        warn(UpgradeWarning(doubt, is_left=True))
    found = [each for each in verdicts if isinstance(each, UpgradeObstacle)]
    _raise_if_obstacles(found + await _rebuild_indexes(new, warn), major)
    return took_s


def _raise_if_obstacles(found: Sequence[UpgradeObstacle], major: int) -> None:
    if found:
        lines = dict.fromkeys(f"[{each.name}] {each.problem}: {each.remedy}" for each in found)
        first = f"these would fail or answer differently in PostgreSQL {major}:"
        hint = f"flightmode upgrade --postgres {major} --plan"
        raise UpgradeBlocked("\n  ".join((first, *lines)), hint=hint)


async def _rebuild_indexes(new: PostgresConfig, warn: Callable[[UpgradeWarning], None]) -> list[UpgradeObstacle]:
    marked, began_s = await rebuild_text_search_indexes.list_marked_indexes(new), time.monotonic()
    failed = await rebuild_text_search_indexes.rebuild_marked_indexes(new)
    if marked and not failed:
        text = (
            f"the upgrade rebuilds these indexes while clients are served, which took "
            f"{time.monotonic() - began_s:.0f} s on the copy. Until then, queries are right, but "
            f"read the whole table: {release_note_incompatibilities.join_names(marked)}"
        )
        warn(UpgradeWarning(text))
    return [UpgradeObstacle("index", " ".join(each.split()), SET_PATH) for each in failed]
