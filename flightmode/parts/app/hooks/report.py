"""The lines in `preflight` about a release that is still being watched, and about [uploads]."""

from flightmode.config import Config
from flightmode.health.preflight import PartReadiness, show_findings
from flightmode.model.app.releases import PATH, ReleasesOverview
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.clients.choose_best_status import fetch_or_none
from flightmode.operations.hooks import ReportHooks
from flightmode.parts.app.deploy.rules.bad_release_findings import advise_on_watch
from flightmode.parts.app.deploy.rules.release_comparison import is_rollback_automatic
from flightmode.parts.app.uploads.findings import check_both_buckets
from flightmode.store import codec


async def _fetch_readiness(cluster: ClusterClient, config: Config) -> PartReadiness | None:
    # Only an entry counts what customers get.
    answer = await fetch_or_none(cluster, PATH) if config.entry.domains else None
    if answer is None:
        return None
    overview = codec.from_data(ReleasesOverview, answer)
    is_automatic = is_rollback_automatic(config, is_flying=True)
    lines = show_findings(release=advise_on_watch(overview.record, overview.wall_s, is_automatic=is_automatic))
    return PartReadiness(check_service=lambda _: lines)


HOOKS = ReportHooks(
    check_from_here=lambda config, home: show_findings(uploads=check_both_buckets(config, home)),
    fetch_readiness=_fetch_readiness,
)
