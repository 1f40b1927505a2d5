"""`flightmode incident --bundle`: chooses the period and the file, and tells what was packed."""

import json
import time
from collections.abc import Sequence
from dataclasses import asdict
from datetime import datetime, tzinfo
from pathlib import Path
from typing import Final

from flightmode.backups.rules.time_parsing import format_full_time
from flightmode.cli.incident_report import story_to_json
from flightmode.cli.output import out, print_json
from flightmode.model.text.plural import format_count
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.parts.history.bundle.archive import create_bundle
from flightmode.parts.history.rules.incident_summary import IncidentSummary
from flightmode.parts.history.rules.postmortem import render_postmortem
from flightmode.shell_template import sh

_MARGIN_S: Final = 3600.0


async def write_incident_bundle(
    cluster_dir: ClusterDir,
    tls: tuple[Path, str],
    file: Path | None,
    found: tuple[IncidentSummary | None, Sequence[str]],
    at_s: float | None,
    zone: tzinfo,
    *,
    in_json: bool,
) -> None:
    """Pack the story, and the logs from an hour before it to an hour after it.

    `found` has the story, or else the reasons why there is none.  Then it packs the time around
    `at_s` or now, because an expert is needed most when no node answers.
    """
    (story, notes), name, now_s = found, cluster_dir.config.cluster.name, time.time()
    if story is None:
        from_s = to_s = now_s if at_s is None else at_s
        texts, missing = {}, {"timeline.json": " ".join(notes)}
    else:
        from_s, to_s, missing = story.incident.from_s, story.incident.to_s, {}
        texts = {
            "timeline.json": json.dumps(story_to_json(story), indent=2),
            "report.md": render_postmortem(story, name, zone),
        }
    period = from_s - _MARGIN_S, min(to_s + _MARGIN_S, max(now_s, to_s))
    target = file or Path(f"{name}-bundle-{datetime.fromtimestamp(now_s, zone):%Y%m%d-%H%M%S}.tgz")
    packed = await create_bundle(cluster_dir, tls, target, period, texts, missing)
    if in_json:
        print_json({"bundle": asdict(packed) | {"path": str(packed.path)}})
        return
    since, until = (format_full_time(each, zone) for each in period)
    out.print(f"Packed {format_count(len(packed.files), 'file')} for the time from {since} to {until}.")
    counts = ", ".join(f"{kind} ({count})" for kind, count in packed.removed.items())
    out.print(f"Removed: {counts or 'nothing'}.")
    for what, why in packed.missing.items():
        out.print(f"missing: {what}: {why}", style="yellow")
    out.print(f"The bundle is {packed.path}. It still has addresses and names: read it first.")
    out.print(f"\nnext: {sh(t'tar -xzf {packed.path}')}")
