"""Collects what `preflight` needs of the web entry.  The database nodes write test records."""

import time
from collections.abc import Collection, Sequence
from typing import Final

from flightmode.errors import FlightmodeError
from flightmode.model.entry_overview import TRIAL_PATH, EntryOverview
from flightmode.operations.clients.api import Cluster
from flightmode.operations.local.progress import Report
from flightmode.parts.entry.operations.nodes import overview, wait_for, wish_for
from flightmode.parts.entry.rules.drain import Wait, has_arrived
from flightmode.parts.entry.rules.failover_trial import list_results
from flightmode.parts.entry.rules.preflight import EntryFacts

WITHIN_S: Final = 300.0
"""Providers may take two minutes to publish a record, and ten seconds for a change."""
SILENT_S: Final = 15.0
"""The time for a node whose steward shows no sign of life."""


async def entry_facts(cluster: Cluster, writers: Collection[str], report: Report) -> EntryFacts:
    """Have these nodes test the DNS provider, if there is one.  A failure is part of the facts."""
    seen = None
    try:
        seen = await overview(cluster)
        if seen.site.ttl_s is None:
            return EntryFacts(seen)
        accepted = await wish_for(cluster, TRIAL_PATH, {})
    except FlightmodeError as failure:
        return EntryFacts(seen, failure.message, failure.hint_text, trial_ids=())
    ids, began_s = {accepted["trial"]}, time.monotonic()

    def rule(now: EntryOverview) -> Sequence[Wait]:
        if has_arrived(now, accepted["revision"]):
            # Somebody else's later test replaces this one, and is as good.
            ids.add(now.wishes.trial)
        is_early = time.monotonic() - began_s < SILENT_S
        due = set(writers) if is_early else {each.node for each in now.probes} & set(writers)
        left = sorted(due - {each.node for each in now.trials if each.id in ids})
        if left:
            return [Wait("trial", "", f"the DNS test record of {', '.join(left)}")]
        results = list_results(now.dns, (each for each in now.trials if each.id in ids))
        return [Wait("trial", "", f"a failover at {e.name}") for e in results if not e.has_ended]

    waited = await wait_for(cluster, seen, rule, WITHIN_S, report)
    return EntryFacts(waited.seen, trial_ids=ids)
