"""Collects what `preflight` needs of the web entry.  The database nodes write test records."""

import time
from collections.abc import Collection, Sequence
from typing import Final

from flightmode.errors import FlightmodeError
from flightmode.model.web.entry_overview import TRIAL_PATH, EntryOverview
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.local.progress_events import Report
from flightmode.parts.entry.checks.rules.preflight import EntryPreflightFacts
from flightmode.parts.entry.dns.rules.failover_trial import list_results
from flightmode.parts.entry.drain.rules.progress import has_revision
from flightmode.parts.entry.state.node_requests import fetch_overview, post_request, wait_for_rule
from flightmode.parts.entry.state.rules.overview import PendingCondition

WITHIN_S: Final = 900.0
"""The nodes make up to 14 changes in a zone.  Each may take 20 s, and publishing a record two minutes."""
SILENT_S: Final = 15.0
"""The time for a node whose steward shows no sign of life."""


async def collect_entry_facts(cluster: ClusterClient, writers: Collection[str], report: Report) -> EntryPreflightFacts:
    """Have these nodes test the DNS provider, if there is one.  A failure is part of the facts."""
    overview = None
    try:
        overview = await fetch_overview(cluster)
        if overview.site.ttl_s is None:
            return EntryPreflightFacts(overview)
        accepted = await post_request(cluster, TRIAL_PATH, {})
    except FlightmodeError as failure:
        return EntryPreflightFacts(overview, failure.message, failure.hint_text, trial_ids=())
    ids = {accepted["trial"]}
    began_s = time.monotonic()

    def rule(latest: EntryOverview) -> Sequence[PendingCondition]:
        if has_revision(latest, accepted["revision"]):
            # Somebody else's later test replaces this one, and is as good.
            ids.add(latest.wishes.trial)
        is_early = time.monotonic() - began_s < SILENT_S
        due = set(writers) if is_early else {probes.node for probes in latest.probes} & set(writers)
        left = sorted(due - {trial.node for trial in latest.trials if trial.id in ids})
        if left:
            return [PendingCondition("trial", "", f"the DNS test record of {', '.join(left)}")]
        results = list_results(latest.dns, (trial for trial in latest.trials if trial.id in ids))
        return [
            PendingCondition("trial", "", f"a failover at {result.name}") for result in results if not result.has_ended
        ]

    waited = await wait_for_rule(cluster, overview, rule, WITHIN_S, report)
    return EntryPreflightFacts(waited.seen, trial_ids=ids)
