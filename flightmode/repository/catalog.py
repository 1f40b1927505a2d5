"""Reads what a repository holds: backups, WAL, and which history was live when."""

import math
from collections.abc import Iterable

from flightmode.backup.timeline_lineage import (
    FIRST,
    UnrecordedTimeline,
    add_unrecorded_timelines,
    drop_future_times,
    find_forced_timelines,
    newest_lineage,
)
from flightmode.model.backups.backup_archive import BackupCatalog, Lineage
from flightmode.model.wal.timeline import TimelineHistory, parse_history_file
from flightmode.repository.port import BackupArchive


async def read_catalog(
    archive: BackupArchive,
    live: TimelineHistory | None = None,
    known: Iterable[Lineage | None] = (),
    now_s: float = math.inf,
    forced_wall_s: Iterable[float] = (),
) -> BackupCatalog:
    """Look at the repository.  Raises ArchiveError.

    `live` is the history of the running primary, if the caller can see it.  `known` has lineages
    from elsewhere, which may be newer than the repository's.
    Times after `now_s` are not believed.  `forced_wall_s` has the times of forced failovers.
    """
    recorded = await archive.read_lineage()
    # Expiry removes a backup before its WAL.  In this order, no listed backup lacks expired WAL.
    files = await archive.list_segments()
    contents = await archive.read_contents()
    lineage = newest_lineage(drop_future_times(each, now_s) for each in (*known, recorded)) or FIRST
    others = []
    began_s = {int(name[:8], 16): files[name].wall_s for name in files if name.endswith(".history")}
    forced = find_forced_timelines(began_s, forced_wall_s if recorded is None else ())
    for timeline in began_s:
        if timeline > lineage.highest:
            text = await archive.read_timeline_history(timeline)
            is_new_branch = _is_point_in_time_switch(text) or timeline in forced
            others.append(UnrecordedTimeline(parse_history_file(timeline, text), is_new_branch))
    return BackupCatalog(contents, files, add_unrecorded_timelines(lineage, others, contents, files, live), recorded)


def _is_point_in_time_switch(history: str) -> bool:
    """Whether the last switch of a .history file has the reason "before <time>"."""
    lines = [line.split() for line in history.splitlines() if line.strip()]
    return bool(lines) and lines[-1][2:3] == ["before"]
