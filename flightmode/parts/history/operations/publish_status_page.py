"""`flightmode status-page`: renders the page from the nodes' answers, and saves or pushes it."""

import time
from pathlib import Path

from flightmode.backups.pgbackrest.status_page_bucket import StatusBucket, read_access_key
from flightmode.errors import DirectoryUnwritable, RequestWrong
from flightmode.operations.clients.api import ClusterClient, fetch_statuses
from flightmode.operations.clients.choose_best_status import choose_best_status
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.parts.history.operations.incident import fetch_uptimes
from flightmode.parts.history.rules.status_page_html import current_verdict, first_day_start_s, render_status_page
from flightmode.pki.passwords import read_secret
from flightmode.shell_template import sh


async def fetch_and_render_page(cluster_dir: ClusterDir, cluster: ClusterClient) -> str:
    """Return the page as a steward would push it now.  Raises NodeUnreachable."""
    section, wall_s = cluster_dir.config.status_page, time.time()
    async with cluster:
        answers = await fetch_statuses(cluster)
        uptimes, _ = await fetch_uptimes(cluster, first_day_start_s(wall_s), wall_s)
    verdict = current_verdict(choose_best_status(answers).status)
    return render_status_page(section.title, verdict, uptimes, wall_s, section.every_s)


def save_page(text: str, path: Path) -> None:
    """Write the page to a file.  Raises PlaceUnusable."""
    try:
        path.write_text(text, encoding="utf-8")
    except OSError as wrong:
        hint = sh(t"ls -ld {path.parent}")
        raise DirectoryUnwritable(f"can't write {path}: {wrong.strerror}", hint=hint) from None


def open_status_bucket(cluster_dir: ClusterDir) -> StatusBucket:
    """Return the bucket, with the key of this directory.  Raises RequestWrong, and as `read_access_key`."""
    if not cluster_dir.config.status_page.bucket:
        text = f"{cluster_dir.path} has no bucket in [status_page]"
        raise RequestWrong(text, hint=sh(t"sensible-editor {cluster_dir.path}"))
    secrets_dir = cluster_dir.home / "secrets"
    read_access_key(secrets_dir, read_secret)
    return StatusBucket(cluster_dir.config.status_page, secrets_dir, read_secret)
