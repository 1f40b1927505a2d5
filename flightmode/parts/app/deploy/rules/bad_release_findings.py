"""The findings about a release that does harm, about its trial, and about its watch."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from flightmode.health.customer_impact import has_no_primary
from flightmode.health.facts import HealthFacts
from flightmode.health.finding import Finding, Level
from flightmode.health.release_finding_codes import GoingBackFailed, PreviousReleaseFails, ReleaseHurts, ReleaseWentBack
from flightmode.model.app.release_watch import WATCH_S, RollbackRisk, is_watched
from flightmode.model.app.releases import OrderKind, OrderOutcome, ReleasesRecord
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.printable import escape_unprintable
from flightmode.model.text.time_units import DAY_S
from flightmode.parts.app.deploy.rules.orders import summarize_error
from flightmode.parts.app.workers.rules.findings import list_app_machines

_ALARM_S: Final = 3600.0
"""How long a trial that did not help stays among the findings.  One that did stays for a day."""
_ROLLBACK_RISKS: Final = {
    RollbackRisk.SCHEMA: "may not fit the migrated schema",
    RollbackRisk.NEW_TASKS: "would discard queued tasks that are new or have new parameters",
    RollbackRisk.UNKNOWN_TASKS: "may discard queued tasks, if any are new",
}


def check_release_harm(facts: HealthFacts) -> Iterator[Finding]:
    """Attribute errors, slow pages and failing tasks to their deploy, even if rollbacks aren't automatic."""
    record = facts.evidence.releases
    entry = facts.evidence.entry
    if record is None or record.watch is None or entry is None or not is_watched(record.watch, facts.wall_s):
        return
    # Imported here, because only a node that has seen a deploy needs it.
    from flightmode.parts.app.deploy.rules.release_comparison import (
        AFTER_FAILOVER_S,
        describe_lasting_harm,
        find_lasting_slowness,
    )
    from flightmode.parts.app.deploy.rules.task_comparison import find_failing_tasks, have_failures_returned

    state = facts.state
    if state is None or has_no_primary(facts):
        return
    if state.previous is not None and abs(facts.wall_s - state.since_wall_s) < AFTER_FAILOVER_S:
        return
    watch = record.watch
    apps = (machine.report for machine in list_app_machines(facts.evidence))
    reports = [app.tasks for app in apps if app and app.tasks and app.release == watch.release]
    failures = find_failing_tasks(reports, watch.release, for_trial=False)
    # After a trial, the machines compare with the minutes before their return, in which the release failed too.
    if failures is None and watch.suspicion and have_failures_returned(watch.suspicion, reports):
        failures = watch.suspicion
    suspicions = (failures, find_lasting_slowness(watch, entry.seen, facts.wall_s))
    harms = (describe_lasting_harm(watch, entry.seen), *(suspicion.reason for suspicion in suspicions if suspicion))
    if any(harms):
        caveat = f". Note that {watch.previous} {_ROLLBACK_RISKS[watch.rollback_risk]}" if watch.rollback_risk else ""
        yield ReleaseHurts.build_finding("; ".join(filter(None, harms)) + caveat)


def check_last_trial(facts: HealthFacts) -> Iterator[Finding]:
    """Report the outcome of a recent trial, until somebody deploys or rolls back."""
    record = facts.evidence.releases or ReleasesRecord()
    trial = _find_last_trial(record)
    # A trial whose symptom does not come back leaves nothing to do.
    if trial is None or (record.watch is not None and record.watch.awaits_repeat):
        return
    previous = trial.order.request.release if trial.result is None else trial.result.release
    # A catch-up may have finished what the trial began.
    has_gone_back = trial.result is not None or (record.deploys is not None and record.deploys.good == previous)
    if abs(facts.wall_s - trial.wall_s) >= (DAY_S if has_gone_back else _ALARM_S):
        return
    reason = trial.order.request.reason
    if has_gone_back:
        kind: type[ReleaseWentBack | GoingBackFailed] = ReleaseWentBack
        sentences = [f"the cluster went back to the release {previous}", reason, trial.seen]
    else:
        kind = GoingBackFailed
        failure = "" if trial.error is None else summarize_error(trial.error)
        seen = "" if trial.seen in failure else trial.seen
        sentences = ["trying the previous release did not help", reason, failure, seen]
    first, *details = (" ".join(sentence.split()).removesuffix(".") for sentence in sentences if sentence)
    yield replace(kind.build_finding(escape_unprintable(f"{first}: {'; '.join(details)}")), since_wall_s=trial.wall_s)


def _find_last_trial(record: ReleasesRecord) -> OrderOutcome | None:
    """Return the last trial's outcome, unless a deploy or a rollback has succeeded since."""
    for outcome in reversed(record.outcomes):
        kind = outcome.order.request.kind
        if kind is OrderKind.TRIAL:
            return outcome
        if kind in (OrderKind.DEPLOY, OrderKind.ROLLBACK) and outcome.result is not None:
            return None
    return None


def check_previous_release(facts: HealthFacts) -> Iterator[Finding]:
    """Report pages that fail after an automatic rollback, for a day or until somebody deploys or rolls back."""
    record = facts.evidence.releases
    if record is None or record.deploys is None or (watch := record.return_watch) is None:
        return
    if not watch.harm or record.deploys.good != watch.previous or abs(facts.wall_s - watch.counted_wall_s) >= DAY_S:
        return
    text = (
        f"since the cluster went back to {watch.previous}, {watch.harm}, unlike before the deploy of {watch.release}. "
        "The old code may not fit the new schema. Deploy a repair, or return to the release that had errors with "
        f"`flightmode deploy --commit {watch.release.partition('-')[0]}`"
    )
    yield replace(PreviousReleaseFails.build_finding(text), since_wall_s=watch.counted_wall_s)


def advise_on_watch(record: ReleasesRecord, wall_s: float, *, is_automatic: bool) -> Iterator[Finding]:
    """Mention a release that is still being watched.  `is_automatic`: whether it would roll back during a flight."""
    watch = record.watch
    if watch is None or not is_watched(watch, wall_s):
        return
    time_left = humanize_duration(watch.began_wall_s + WATCH_S - wall_s)
    text = f"the release {watch.release} is new, and is being watched for another {time_left}. "
    if is_automatic:
        text += f"If pages begin to fail, the cluster tries {watch.previous} again"
    else:
        text += "If it does harm, it does not go back by itself: see `alerts.rollback`"
    yield Finding("", Level.NOTE, text, "flightmode explain FM875")
