"""Decides whether a release is the cause of customers' errors, or of slow pages.  Pure.

It answers three questions:

- During a deploy: do the machines with the new release clearly do worse?  `SwitchObservation.judge_deploy`.
- For half an hour after it: is there a reason for a trial?  `find_trial_reason` and `find_lasting_slowness`.
- During the trial: does the machine that was rolled back clearly do better?  `SwitchObservation.judge_trial`, and
  `SwitchObservation.judge_speed`.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from flightmode.health.reported_facts import DependencyState
from flightmode.model.app.release_watch import PageBaseline, ReleaseWatch, Suspicion, Symptom, TrialVerdict, is_watched
from flightmode.model.monitoring.status import Status
from flightmode.model.text.plural import format_count
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.model.web.entry_overview import EntryOverview
from flightmode.model.web.page_answers import AnswerCounts
from flightmode.parts.app.deploy.rules.page_comparison import (
    ENOUGH_ERRORS,
    NOTHING,
    Harm,
    Tally,
    find_harmed_pages,
    find_healed_pages,
    find_newly_failing_pages,
    has_untried_pages,
    is_lesser_harm,
    list_answers,
    list_doubtful_pages,
    list_fresh_entries,
    list_suspect_pages,
    read_baseline,
    sum_pages,
    tally_minute,
)
from flightmode.parts.app.deploy.rules.slow_pages import (
    add_usual_speed,
    count_slow_as_errors,
    find_slow_pages,
    list_timed_entries,
)

if TYPE_CHECKING:
    from flightmode.config import Config

AFTER_FAILOVER_S: Final = 65.0
"""Until then, the entries' last minute has the errors of the failover."""
_LASTING_SLICES: Final = 6
"""Half of a minute.  A restart or a failover of the cache is over sooner."""
_QUIET_ANSWERS: Final = 30
"""With fewer in a minute, a deploy would have to wait too long for evidence."""
_LASTING_S: Final = 5
"""In a deploy, errors must come in this many different seconds.  A server that warms up has fewer."""
_SHORTEST_CANARY_S: Final = 2.0
"""How long a deploy watches a machine that has no suspect page."""
_LONGEST_CANARY_S: Final = 20.0
"""How long it watches one that has."""
_SHORTEST_TRIAL_S: Final = 30.0
"""The old release needs time to show the pages that fail with the new schema."""
_LONGEST_TRIAL_S: Final = 90.0
_WARM_AFTER_S: Final = 40.0
"""Until then, an application that has just started may be slow."""
_WARM_AGAIN_S: Final = 30.0
"""The same after a trial that has helped.  The release has then shown the symptom once already."""
_WARM_UPS_S: Final = (0.0, 10.0, 20.0)
"""The previous release starts cold too.  So a trial also judges its speed without these first seconds."""
_SHORTEST_SAMPLE_S: Final = 10.0
_LONGEST_SPEED_TRIAL_S: Final = 60.0
_COMPARABLE_ANSWERS: Final = 3
_NO_HARM: Final = TrialVerdict(False, "")


def is_rollback_automatic(config: Config, *, is_flying: bool) -> bool:
    """Whether the cluster rolls back a bad release by itself."""
    # Imported here, because the agent needs only the rest of this module.
    from flightmode.first_aid.choose_remedies import is_first_aid_automatic

    return is_first_aid_automatic(config.alerts.rollback, flying=is_flying)


def order_by_customers(
    machines: Sequence[str], overview: EntryOverview, watch: ReleaseWatch | None = None
) -> list[str]:
    """Return the machines in the order for a deploy or a trial: those that have hardly any customers come last.

    Behind a floating address, only one machine has customers, and only that one can show what a release does.
    A trial passes its `watch`, and then begins where most customers get the errors.
    """
    if watch is not None and (suspicion := watch.suspicion) and suspicion.symptom is Symptom.SLOW_PAGES:
        pages = suspicion.pages
        return sorted(machines, key=lambda name: -sum_pages(_tally_slow(overview, (name,), watch), pages).errors)
    if watch is not None and (harm := _find_harm_since(watch, overview)) is not None:
        entries = list_fresh_entries(overview)
        return sorted(machines, key=lambda name: -sum_pages(tally_minute(entries, (name,)), harm.pages).errors)
    answers = {name: _count_entry_answers(overview, (name,)) for name in machines}
    most_answers = max(answers.values(), default=0)
    return sorted(machines, key=lambda name: most_answers >= ENOUGH_ERRORS and answers[name] < most_answers / 4)


def _count_entry_answers(overview: EntryOverview, machines: Collection[str]) -> int:
    """Count a minute's good answers at these machines' entries, which prefer their own application."""
    entries = (entry for entry in list_fresh_entries(overview) if entry.report.machine in machines)
    return sum(row.minute.good for entry in entries for _, row in list_answers(entry))


def _list_machines(overview: EntryOverview) -> list[str]:
    return [machine.name for machine in overview.site.machines]


def _describe_errors(counts: AnswerCounts) -> str:
    return f"{counts.errors} of {format_count(counts.total, 'request')}"


def describe_harm(pages: Collection[int], counts: AnswerCounts) -> str:
    """Say how many requests for these pages have failed."""
    return f"{_describe_errors(counts)} for {format_count(len(pages), 'page')} got a server error"


def _select_pages(tally: Tally, pages: Iterable[int]) -> Tally:
    return {page: tally[page] for page in pages}


# ------------------------------------------------------------------------- the watch


def begin_watch(release: str, previous: str, overview: EntryOverview, wall_s: float) -> ReleaseWatch:
    """Return the watch of a deploy.  `overview` is from before its first switch."""
    timed = tally_minute(list_timed_entries(overview), _list_machines(overview))
    baseline = tuple(add_usual_speed(page, timed) for page in read_baseline(overview).values())
    return ReleaseWatch(release, previous, wall_s, baseline=baseline)


def is_database_well(status: Status | None, wall_s: float) -> bool:
    """Whether the database accepts writes, and has had no failover in the last minute.

    Failed statements and full pools don't count against it, because a bad release causes those.
    """
    if status is None or status.state is None or status.writes is None or not status.store_reachable:
        return False
    is_primary_silent = any(node.name == status.writes and not node.heard for node in status.nodes)
    has_failed_over = status.state.previous is not None and abs(wall_s - status.state.since_wall_s) < AFTER_FAILOVER_S
    return not (is_primary_silent or has_failed_over or status.customers == CustomerVerdict.STOPPED)


def has_other_cause(status: Status | None, wall_s: float, dependencies: Iterable[DependencyState]) -> bool:
    """Whether the database or another service would explain customers' errors."""
    is_any_down = any(service.evidence and not service.answers and not service.is_own for service in dependencies)
    return is_any_down or not is_database_well(status, wall_s)


def _find_harm_since(watch: ReleaseWatch, overview: EntryOverview) -> Harm | None:
    tally = tally_minute(list_fresh_entries(overview), _list_machines(overview))
    return find_harmed_pages(tally, {page.page: page for page in watch.baseline})


def _is_lasting(harm: Harm) -> bool:
    # The two lowest bits are the slice that has just begun, and the one before it.
    return harm.counts.failed_slices.bit_count() >= _LASTING_SLICES and bool(harm.counts.failed_slices & 0b11)


def _does_another_machine_work(tallies: Sequence[Tally], harm: Harm) -> bool:
    """Whether one machine serves the pages that fail on another.  Then their common release isn't the cause."""
    worst_tally = max(tallies, key=lambda tally: sum_pages(tally, harm.pages).errors)
    # The other machines may have had few requests for the harmed pages alone.
    failing_pages = harm.pages.union(list_suspect_pages(worst_tally, {}))
    worst_share = sum_pages(worst_tally, failing_pages).error_share
    machine_counts = (sum_pages(tally, failing_pages) for tally in tallies)
    return any(counts.good >= _COMPARABLE_ANSWERS and counts.error_share < worst_share / 4 for counts in machine_counts)


def describe_lasting_harm(watch: ReleaseWatch, overview: EntryOverview) -> str:
    """Describe the errors that began with the release and still continue.  Empty if there are none."""
    harm = _find_harm_since(watch, overview)
    if harm is None or not _is_lasting(harm):
        return ""
    entries = list_fresh_entries(overview)
    if _does_another_machine_work([tally_minute(entries, (name,)) for name in _list_machines(overview)], harm):
        return ""
    return (
        f"{describe_harm(harm.pages, harm.counts)} within a minute, far more than before the deploy of {watch.release}"
    )


def _tally_slow(overview: EntryOverview, machines: Collection[str], watch: ReleaseWatch) -> Tally:
    return count_slow_as_errors(tally_minute(list_timed_entries(overview), machines), watch.baseline)


def find_lasting_slowness(watch: ReleaseWatch, overview: EntryOverview, wall_s: float) -> Suspicion | None:
    """Return the pages that have become slow with the release, and still are."""
    if abs(wall_s - watch.started_wall_s) < (_WARM_AGAIN_S if watch.awaits_repeat else _WARM_AFTER_S):
        return None
    machines = _list_machines(overview)
    harm = find_slow_pages(_tally_slow(overview, machines, watch), watch.baseline)
    if harm is None or not _is_lasting(harm):
        return None
    if _does_another_machine_work([_tally_slow(overview, (name,), watch) for name in machines], harm):
        return None
    slow_s = min(page.slow_ms for page in watch.baseline if page.page in harm.pages) / 1000
    text = (
        f"{_describe_errors(harm.counts)} for {format_count(len(harm.pages), 'page')} took over {slow_s:g} s within a "
        f"minute, at least four times as long as before the deploy of {watch.release}"
    )
    return Suspicion(Symptom.SLOW_PAGES, text, tuple(sorted(harm.pages)))


def find_trial_reason(
    watch: ReleaseWatch | None,
    overview: EntryOverview,
    status: Status | None,
    wall_s: float,
    dependencies: Iterable[DependencyState] = (),
) -> str:
    """Describe the errors for which one machine should be rolled back now.  Empty if none should."""
    if watch is None or not is_watched(watch, wall_s) or has_other_cause(status, wall_s, dependencies):
        return ""
    return describe_lasting_harm(watch, overview)


# ------------------------------------------------------------------------- just after a switch


def weigh_improvement(suspicion: Suspicion, figures: str) -> TrialVerdict:
    """Return the verdict if slow pages or failing tasks have ended with the previous release.

    A busy database or a third party may just have recovered.  Another machine that stays slow is no proof either,
    because it may have a busy neighbour.  So the release returns, and must show its fault again.
    """
    if suspicion.is_repeated:
        return TrialVerdict(True, figures)
    text = f"{figures}. That may be chance, so the new release gets a second try"
    return TrialVerdict(False, text, needs_repeat=True)


class SwitchObservation:
    """The responses since the machines `changed` began to serve another release.

    `before` is an overview of the minute before that.  The `judge_` methods return None while it is too early to tell.
    """

    def __init__(self, changed: Sequence[str], others: Sequence[str], before: EntryOverview) -> None:
        self._changed = changed
        self._others = others
        self._before = before
        self._latest = before
        self._looks: dict[str, str] = {}
        self._on_changed: dict[int, AnswerCounts] = defaultdict(AnswerCounts)
        self._on_others: dict[int, AnswerCounts] = defaultdict(AnswerCounts)
        self._timed: dict[tuple[float, str], dict[int, AnswerCounts]] = defaultdict(lambda: defaultdict(AnswerCounts))
        """The answers after each of `_WARM_UPS_S`, by machine."""

    def add_overview(self, overview: EntryOverview, elapsed_s: float) -> None:
        """Add each entry's latest sample of its counters, if that is new and began after the switch."""
        self._latest = overview
        for entry in list_fresh_entries(overview):
            answers = entry.report.answers
            if answers is None or self._looks.get(entry.report.machine) == answers.look:
                continue
            self._looks[entry.report.machine] = answers.look
            if entry.ago_s + answers.latest_s > elapsed_s:
                continue
            for page, row in list_answers(entry):
                if row.latest is not None and row.machine in self._changed:
                    self._on_changed[page] += row.latest.mark_slice(int(elapsed_s))
                elif row.latest is not None and row.machine in self._others:
                    self._on_others[page] += row.latest
                for warm_up_s in _WARM_UPS_S:
                    if row.latest and answers.is_timed and elapsed_s - entry.ago_s - answers.latest_s >= warm_up_s:
                        self._timed[warm_up_s, row.machine][page] += row.latest

    def judge_deploy(self, elapsed_s: float) -> TrialVerdict | None:
        """Return whether the previous release clearly does better.  `seen` is empty if the new one does no harm."""
        if _count_entry_answers(self._before, self._changed) < _QUIET_ANSWERS:
            return _NO_HARM
        baseline = dict(read_baseline(self._before))
        for page, counts in self._on_others.items():
            earlier = baseline.get(page, PageBaseline(page))
            baseline[page] = replace(earlier, error_share=max(earlier.error_share, counts.error_share))
        harm = find_harmed_pages(self._on_changed, baseline)
        if harm is not None and harm.counts.failed_slices.bit_count() >= _LASTING_S:
            return self._weigh_deploy(harm, elapsed_s)
        patience_s = _LONGEST_CANARY_S if list_suspect_pages(self._on_changed, baseline) else _SHORTEST_CANARY_S
        return None if elapsed_s < patience_s else _NO_HARM

    def _weigh_deploy(self, harm: Harm, elapsed_s: float) -> TrialVerdict | None:
        """Compare the new release's harm with what the migration has done to the previous one."""
        errors = describe_harm(harm.pages, harm.counts)
        seen = f"on {', '.join(self._changed)}, {errors}{self._describe_reference(harm.pages)}"
        on_previous = self._tally_since_migration()
        before = self._tally_before()
        reference = {**before, **_select_pages(self._on_changed, list_suspect_pages(self._on_changed, {}))}
        on_new = _select_pages(self._on_changed, harm.pages)
        demand = self._tally_demand()
        broken = _select_pages(on_previous, find_newly_failing_pages(on_previous, reference))
        if not is_lesser_harm(broken, on_new, demand):
            errors = describe_harm(broken, sum_pages(broken, broken))
            return TrialVerdict(False, f"{seen}. But with the previous release on {', '.join(self._others)}, {errors}")
        is_undecided = not is_lesser_harm(list_doubtful_pages(on_previous, reference), on_new, demand)
        return None if is_undecided and elapsed_s < _LONGEST_CANARY_S else TrialVerdict(True, seen)

    def _tally_since_migration(self) -> Tally:
        """Return the other machines' last minute, which includes the switch, when they had all customers.

        If a page has only failed since the switch, its good answers are from before the migration.
        """
        tally = dict(tally_minute(list_fresh_entries(self._latest), self._others))
        for page, counts in self._on_others.items():
            if counts.errors and not counts.good:
                tally[page] = replace(counts, errors=max(counts.errors, tally.get(page, NOTHING).errors))
        return tally

    def judge_trial(self, elapsed_s: float) -> TrialVerdict | None:
        """Return whether the previous release clearly does better."""
        if elapsed_s < _SHORTEST_TRIAL_S:
            return None
        before = self._tally_before()
        comparable = {page: counts for page, counts in self._on_others.items() if counts.total >= _COMPARABLE_ANSWERS}
        reference = {**self._on_others, **before, **comparable}
        broken = _select_pages(self._on_changed, find_newly_failing_pages(self._on_changed, reference))
        healed = _select_pages(reference, find_healed_pages(self._on_changed, reference))
        if broken and not is_lesser_harm(broken, healed, self._tally_demand()):
            seen = self._describe_comparison(frozenset(broken))
            return TrialVerdict(False, f"the previous release fails on other pages: {seen}")
        if pages := find_healed_pages(self._on_others, before):
            return TrialVerdict(
                False, f"the errors have also ended with the new release: {self._describe_comparison(pages)}"
            )
        if healed:
            if elapsed_s < _LONGEST_TRIAL_S and has_untried_pages(self._on_changed, reference):
                return None
            cost = f", but elsewhere {describe_harm(broken, sum_pages(broken, broken))}" if broken else ""
            return TrialVerdict(True, self._describe_comparison(frozenset(healed)) + cost)
        failing = frozenset(list_suspect_pages(reference, {}))
        # A page that is broken in both releases must not end the wait for another's answers.
        is_clear = bool(failing) and all(
            self._on_changed.get(page, NOTHING).errors >= ENOUGH_ERRORS for page in failing
        )
        if not is_clear and elapsed_s < _LONGEST_TRIAL_S:
            return None
        if sum_pages(self._on_changed, failing).errors >= ENOUGH_ERRORS:
            return TrialVerdict(False, f"the previous release fails too: {self._describe_comparison(failing)}")
        return TrialVerdict(False, f"there were too few requests to tell: {self._describe_comparison(failing)}")

    def describe_new_errors(self) -> str:
        """Describe the pages that fail only with the previous release.  They are worse than slow pages or tasks."""
        reference = {**self._on_others, **self._tally_before()}
        broken = find_newly_failing_pages(self._on_changed, reference)
        return f"the previous release fails on other pages: {self._describe_comparison(broken)}" if broken else ""

    def judge_speed(self, elapsed_s: float, watch: ReleaseWatch) -> TrialVerdict | None:
        """Return whether the pages of the watch's suspicion are clearly faster with the previous release."""
        suspicion = watch.suspicion
        assert suspicion is not None
        if errors := self.describe_new_errors():
            return TrialVerdict(False, errors)
        # A page that was slow only on other machines can't get faster on these.
        own = _tally_slow(self._before, self._changed, watch)
        slow_here = {page for page in suspicion.pages if own.get(page, NOTHING).error_share >= 0.5}
        pages = [page for page in watch.baseline if page.page in slow_here]
        before = _tally_slow(self._before, _list_machines(self._before), replace(watch, baseline=tuple(pages)))
        figures = ""
        for warm_up_s in (length_s for length_s in _WARM_UPS_S if elapsed_s - length_s >= _SHORTEST_SAMPLE_S):
            on_changed = self._tally_slow_since(warm_up_s, self._changed, pages)
            on_others = self._tally_slow_since(warm_up_s, self._others, pages)
            figures = self._describe_speed(on_changed, on_others, before)
            if find_healed_pages(on_others, before) and not list_suspect_pages(on_others, {}):
                return TrialVerdict(False, f"the pages are fast again with the new release too: {figures}")
            if find_healed_pages(on_changed, before):
                return weigh_improvement(suspicion, figures)
        if elapsed_s < _LONGEST_SPEED_TRIAL_S:
            return None
        return TrialVerdict(False, f"it is not clearly faster: {figures}")

    def _tally_slow_since(self, warm_up_s: float, machines: Sequence[str], pages: Sequence[PageBaseline]) -> Tally:
        tallies = [self._timed[warm_up_s, name] for name in machines]
        summed = {page.page: sum((tally.get(page.page, NOTHING) for tally in tallies), NOTHING) for page in pages}
        return count_slow_as_errors(summed, pages)

    def _describe_speed(self, on_changed: Tally, on_others: Tally, before: Tally) -> str:
        slow = _describe_errors(sum_pages(on_changed, on_changed))
        is_compared = sum_pages(on_others, on_others).total >= _COMPARABLE_ANSWERS
        other = sum_pages(on_others, on_others) if is_compared else sum_pages(before, before)
        where = f"on {', '.join(self._others)}" if is_compared else "in the minute before"
        text = f"with the previous release on {', '.join(self._changed)}, {slow} for those pages were slow"
        return f"{text}, against {other.errors} of {other.total} {where}"

    def _tally_before(self) -> Tally:
        return tally_minute(list_fresh_entries(self._before), _list_machines(self._before))

    def _tally_demand(self) -> Tally:
        """Return all requests that were seen, with either release."""
        tallies = (self._tally_before(), self._on_changed, self._on_others)
        pages = {page for tally in tallies for page in tally}
        return {page: sum((tally.get(page, NOTHING) for tally in tallies), NOTHING) for page in pages}

    def _describe_comparison(self, pages: frozenset[int]) -> str:
        errors = _describe_errors(sum_pages(self._on_changed, pages))
        text = f"with the previous release on {', '.join(self._changed)}, {errors} for those pages got a server error"
        return text + self._describe_reference(pages)

    def _describe_reference(self, pages: frozenset[int]) -> str:
        on_others = sum_pages(self._on_others, pages)
        if on_others.total >= _COMPARABLE_ANSWERS:
            return f", against {on_others.errors} of {on_others.total} on {', '.join(self._others)}"
        before = sum_pages(self._tally_before(), pages)
        return f", against {before.errors} of {before.total} in the minute before"
