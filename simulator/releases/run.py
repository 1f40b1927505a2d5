"""One deploy, its watch and perhaps its trial, under one kind of trouble."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from random import Random
from typing import Final

from flightmode.model.app.release_watch import WATCH_S, ReleaseWatch, TrialVerdict, begin_return_watch
from flightmode.model.monitoring.status import Status, StatusTerm
from flightmode.parts.app.deploy.rules.previous_release import count_minute
from flightmode.parts.app.deploy.rules.release_comparison import (
    SwitchObservation,
    begin_watch,
    find_trial_reason,
    is_database_well,
    order_by_customers,
)
from simulator.releases.site import BOT, BUSIEST, NEW, OLD, Bot, Request, Shape, Site

_Judgement = Callable[[SwitchObservation, float], TrialVerdict | None]

_DEPLOY_S: Final = 90.0
_SWITCH_S: Final = 10.0
_REPORT_S: Final = 5.0
_HURRIED_S: Final = 0.5
_MINUTE_S: Final = 60.0
_UNKNOWN_PAGE: Final = 9999


class Case(StrEnum):
    BUSIEST_PAGE = "the release breaks the busiest page"
    LATER = "the same, but only a while after the deploy"
    BESIDE_BOT = "the same, beside a fast bot on a page that was always broken"
    DROPPED_COLUMN = "the same, and the old code fails on a dropped column"
    DROPPED_AT_ONCE = "the same, but the release fails from the start"
    FIFTH_PAGE = "a release fails later, and the old code fails on the 5th busiest page"
    FIFTH_PAGE_AT_ONCE = "a release fails from the start, and the old code fails on the 5th busiest page"
    RARE_PAGE = "a release fails later, and the old code fails on the 25th busiest page"
    RARE_PAGE_AT_ONCE = "a release fails from the start, and the old code fails on the 25th busiest page"
    NOTHING = "a good release"
    GOOD_MIGRATION = "a good release drops a column that the old code needs"
    FAILOVER = "a database failover"
    THIRD_PARTY = "an outage of an undeclared third party"
    BOT_ON_BROKEN_PAGE = "a fast bot on a page that was always broken"
    BOT_ON_UNKNOWN_PAGE = "a fast bot on a broken page that nobody else asks for"
    BOT_ON_BUSY_PAGE = "a fast bot whose requests fail on a page that works for others"
    SICK_MACHINE = "one machine fails"
    QUIET_NIGHT = "a quiet night with a broken page"


BAD_RELEASES: Final = (Case.BUSIEST_PAGE, Case.LATER, Case.BESIDE_BOT)
QUIET_COLUMNS: Final = (Case.FIFTH_PAGE, Case.FIFTH_PAGE_AT_ONCE, Case.RARE_PAGE, Case.RARE_PAGE_AT_ONCE)
"""Either release may stay.  But if the old one does, people must be told."""
PAGES_OF_COLUMN: Final = {
    Case.DROPPED_COLUMN: 2,
    Case.DROPPED_AT_ONCE: 2,
    Case.FIFTH_PAGE: 5,
    Case.FIFTH_PAGE_AT_ONCE: 5,
    Case.RARE_PAGE: 25,
    Case.RARE_PAGE_AT_ONCE: 25,
    Case.GOOD_MIGRATION: 1,
}
"""The page on which the old code fails after the migration."""
_AT_ONCE: Final = (Case.BUSIEST_PAGE, Case.DROPPED_AT_ONCE, Case.FIFTH_PAGE_AT_ONCE, Case.RARE_PAGE_AT_ONCE)
_BROKEN: Final = (*BAD_RELEASES, *QUIET_COLUMNS, Case.DROPPED_COLUMN, Case.DROPPED_AT_ONCE)


@dataclass(frozen=True, slots=True)
class Outcome:
    has_stayed: bool
    had_trial: bool = False
    harm_s: float = 0.0
    """From the first error of a bad release until it was gone."""
    deploy_delay_s: float = 0.0
    told_s: float | None = None
    """From going back until the alarm that the previous release fails."""


def is_right_end(case: Case, outcome: Outcome) -> bool:
    """Whether the better release runs, with an alarm if and only if that is the previous one and it fails."""
    is_told = outcome.told_s is not None
    if case in QUIET_COLUMNS:
        return outcome.has_stayed or is_told
    return outcome.has_stayed != (case in BAD_RELEASES) and not is_told


def choose_shape(case: Case, random: Random) -> Shape:
    if case is Case.QUIET_NIGHT:
        return Shape(random.uniform(0.005, 0.05), random.randint(1, 20), 10)
    needs_both = case is Case.SICK_MACHINE
    # With a single customer, nothing tells a bot on the same page from a second customer.
    if random.random() < 0.25 and not needs_both and case is not Case.BOT_ON_BUSY_PAGE:
        shape = Shape(10.0, 1, 4)
    else:
        per_s = random.choice((2.0, 5.0, 20.0))
        stray_errors = random.choice((0.0, 0.002, 0.01))
        shape = Shape(per_s, random.choice((10, 50, 500)), random.choice((5, 30, 300)), stray_errors=stray_errors)
    if needs_both:
        return shape
    if shape.pages < PAGES_OF_COLUMN.get(case, 0):
        shape = replace(shape, pages=30)
    return replace(shape, machines=random.choice((1, 2, 2, 3)), is_floating=random.random() < 0.3)


class Run:
    """Does what the conductor and the duty do, with the real rule."""

    def __init__(self, case: Case, seed: int) -> None:
        random = Random(f"{case.name} {seed}")
        self._case = case
        self._begins_s = _DEPLOY_S if case in _AT_ONCE else _DEPLOY_S + random.uniform(50, 90)
        self._failover_s = random.uniform(2, 45)
        self._is_migrated = False
        bot_per_s = random.choice((1.0, 20.0, 500.0))
        bots = {
            Case.BESIDE_BOT: Bot(_UNKNOWN_PAGE, bot_per_s, 0.0),
            Case.BOT_ON_BROKEN_PAGE: Bot(_UNKNOWN_PAGE, bot_per_s, 0.0),
            Case.BOT_ON_UNKNOWN_PAGE: Bot(_UNKNOWN_PAGE, bot_per_s, random.choice((_DEPLOY_S + 10, self._begins_s))),
            Case.BOT_ON_BUSY_PAGE: Bot(BUSIEST, bot_per_s, random.choice((_DEPLOY_S + 10, self._begins_s))),
        }
        self._site = Site(choose_shape(case, random), random, self._fails, bots.get(case))

    def _fails(self, request: Request) -> bool:
        case = self._case
        if request.client == BOT:
            return True
        if case in PAGES_OF_COLUMN and request.release == OLD:
            return self._is_migrated and request.page == PAGES_OF_COLUMN[case]
        if request.now_s < self._begins_s:
            return False
        if case is Case.FAILOVER:
            return request.now_s < self._begins_s + self._failover_s
        if case is Case.SICK_MACHINE:
            return request.machine == "web2"
        if case in (Case.THIRD_PARTY, Case.QUIET_NIGHT):
            return request.page == BUSIEST
        return case in _BROKEN and request.release == NEW and request.page == BUSIEST

    def _read_status(self) -> Status:
        if self._case is not Case.FAILOVER or self._site.now_s < self._begins_s:
            return Status(store_reachable=True, writes="ams", state=StatusTerm(1, "ams"))
        ends_s = self._begins_s + self._failover_s
        if self._site.now_s < ends_s:
            return Status(store_reachable=True, state=StatusTerm(1, "ams"))
        return Status(store_reachable=True, writes="fra", state=StatusTerm(2, "fra", "ams", since_wall_s=ends_s))

    def _switch(self, machines: Sequence[str], release: str) -> None:
        for machine in machines:
            self._site.drained = machine
            self._site.run(_SWITCH_S / 2)
            self._site.run(_SWITCH_S / 2)
            self._site.releases[machine] = release
            self._site.drained = ""

    def _observe(self, changed: Sequence[str], judge: _Judgement) -> TrialVerdict:
        site = self._site
        observation = SwitchObservation(changed, [name for name in site.machines if name not in changed], site.overview)
        began_s = site.now_s
        while (judgement := judge(observation, site.now_s - began_s)) is None:
            site.run(_HURRIED_S)
            observation.add_overview(site.overview, site.now_s - began_s)
        return judgement

    def _watch_previous(self, watch: ReleaseWatch) -> float | None:
        site = self._site
        returned = begin_return_watch(watch, site.now_s)
        while not returned.harm:
            if site.now_s - returned.began_wall_s >= WATCH_S:
                return None
            for _ in range(round(_MINUTE_S / _REPORT_S)):
                site.run(_REPORT_S)
            returned = count_minute(returned, site.overview, site.now_s)
        return site.now_s - returned.began_wall_s

    def play(self, watch_s: float) -> Outcome:
        site = self._site
        while site.now_s < _DEPLOY_S:
            site.run(_REPORT_S)
        watch = begin_watch(NEW, OLD, site.overview, site.now_s)
        first, *rest = order_by_customers(site.machines, site.overview)
        self._is_migrated = True
        self._switch([first], NEW)
        switched_s = site.now_s
        is_harmful = bool(rest) and self._observe([first], SwitchObservation.judge_deploy).is_better
        if is_harmful and is_database_well(self._read_status(), site.now_s):
            self._switch([first], OLD)
            harm_s = site.now_s - switched_s
            return Outcome(has_stayed=False, harm_s=harm_s, told_s=self._watch_previous(watch))
        delay_s = site.now_s - switched_s
        self._switch(rest, NEW)
        while not find_trial_reason(watch, site.overview, self._read_status(), site.now_s):
            if site.now_s >= _DEPLOY_S + watch_s:
                return Outcome(has_stayed=True, deploy_delay_s=delay_s)
            site.run(_REPORT_S)
        first, *rest = order_by_customers(site.machines, site.overview, watch)
        self._switch([first], OLD)
        is_better = self._observe([first], SwitchObservation.judge_trial).is_better
        self._switch(rest if is_better else [first], OLD if is_better else NEW)
        harm_s = site.now_s - max(self._begins_s, switched_s)
        told_s = self._watch_previous(watch) if is_better else None
        return Outcome(not is_better, True, harm_s, delay_s, told_s)
