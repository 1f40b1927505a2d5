"""`flightmode status-page`: renders the page from the nodes' answers, and saves or pushes it."""

import time
from pathlib import Path

from flightmode.errors import PlaceUnusable, RequestWrong, typed
from flightmode.model.status import Status
from flightmode.operations.clients.api import Cluster
from flightmode.operations.clients.best_answer import best_status
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.parts.history.operations.incident import uptimes_of
from flightmode.parts.history.rules.status_page import first_day_s, page, verdict_of
from flightmode.pki.passwords import read_secret
from flightmode.repository.status_bucket import StatusBucket, key_in
from flightmode.store import codec


async def rendered(here: ClusterDir, cluster: Cluster) -> str:
    """Return the page as a steward would push it now.  Raises NodeUnreachable, NoRecord."""
    section, wall_s = here.config.status_page, time.time()
    async with cluster:
        answers, _ = await cluster.all("/status")
        uptimes, _ = await uptimes_of(cluster, first_day_s(wall_s), wall_s)
    verdict = verdict_of(codec.from_data(Status, best_status(answers)))
    return page(section.title, verdict, uptimes, wall_s, section.every_s)


def save(text: str, path: Path) -> None:
    """Write the page to a file.  Raises PlaceUnusable."""
    try:
        path.write_text(text, encoding="utf-8")
    except OSError as wrong:
        hint = f"ls -ld {typed(path.parent)}"
        raise PlaceUnusable(f"can't write {path}: {wrong.strerror}", hint=hint) from None


def bucket_of(here: ClusterDir) -> StatusBucket:
    """Return the bucket, with the key of this directory.  Raises RequestWrong, and as `key_in`."""
    if not here.config.status_page.bucket:
        text = f"{here.path} has no bucket in [status_page]"
        raise RequestWrong(text, hint=f"sensible-editor {typed(here.path)}")
    secrets_dir = here.path.absolute().parent / "secrets"
    key_in(secrets_dir, read_secret)
    return StatusBucket(here.config.status_page, secrets_dir, read_secret)
