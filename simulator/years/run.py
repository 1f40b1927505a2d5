"""Runs one plan: the world, the duties, the shipped rules and the owner."""

import math
import random
from dataclasses import replace
from typing import Final

from simulator.years.duties import YearsDuties
from simulator.years.facts import Boarding, NeedOutage, YearsHistory
from simulator.years.plan import BEGIN_S, DAY_S, HOUR_S, Habit, Need, YearsPlan
from simulator.years.product import ShippedRules
from simulator.years.world import YearsWorld

_UNNOTICED_S: Final = {Need.WAL: 90 * DAY_S, Need.BACKUP: 30 * DAY_S, Need.PROOF: 30 * DAY_S, Need.ROOM: 90 * DAY_S}
"""How long an outage lasts that no customer complains of.  Any other is repaired after a day."""
_SETTLES_S: Final = 9 * DAY_S
"""After trouble, the schedules and the trends need this long to be as before."""


def run_years(plan: YearsPlan, *, is_hourly: bool = False) -> YearsHistory:
    """Play the plan.  Unless `is_hourly`, the rules are asked less often while nothing changes."""
    run = _YearsRun(plan, is_hourly)
    for _ in range(plan.days * 24):
        run.pass_hour()
    return run.history


class _YearsRun:
    def __init__(self, plan: YearsPlan, is_hourly: bool) -> None:
        self.history, self._plan, self._is_hourly = YearsHistory(plan), plan, is_hourly
        self._dice, self._world = random.Random(f"owner {plan.seed}"), YearsWorld(plan)
        self._rules = ShippedRules(plan, self._world)
        self._duties = YearsDuties(plan, self._world, self._rules)
        self._world.ends_s[Need.CERTIFICATES] = BEGIN_S + self._rules.certificate_life_s() - plan.age_days * DAY_S
        self._open: dict[Need, NeedOutage] = {}
        self._caused_s: dict[Need, float] = {}
        self._needed_s: dict[Need, float] = {}
        """When each last needed a person."""
        self._repairs_s: dict[Need, float] = {}
        self._troubled_s = self._changed_s = self._looked_s = BEGIN_S
        self._boards_s, self._lands_s = BEGIN_S + 2 * DAY_S, 0.0
        self._alerts: object = ()

    def pass_hour(self) -> None:
        wall_s = self._world.wall_s + HOUR_S
        self._world.pass_hour()
        self._duties.work()
        self._record_truth(wall_s)
        if wall_s >= min(self._looked_s + self._choose_step_hours(wall_s) * HOUR_S, self._boards_s):
            self._read_messages(wall_s)
        if wall_s >= self._boards_s:
            self._ask_to_board(wall_s)
        for need in [need for need, at_s in self._repairs_s.items() if wall_s >= max(at_s, self._lands_s)]:
            del self._repairs_s[need]
            self._world.repair(need)
            if need is Need.CERTIFICATES:
                self._world.ends_s[need] = wall_s + self._rules.certificate_life_s()

    def _choose_step_hours(self, wall_s: float) -> int:
        """The steps share no factor with 24, so the looks come at each hour of the day."""
        world = self._world
        is_changing = wall_s - self._changed_s < DAY_S or world.has_bad_hours(2 * HOUR_S)
        if self._is_hourly or is_changing or (self._duties.is_rehearsing and world.spare_bytes < world.data.now):
            return 1
        if any(-DAY_S < world.ends_s[each] - wall_s < 8 * DAY_S for each in self._caused_s):
            return 5
        return 7 if self._open else 41

    def _record_truth(self, wall_s: float) -> None:
        world = self._world
        if world.harms or self._caused_s or self._open or world.needs_person(Need.CERTIFICATES):
            caused_s = {each: self._caused_s.get(each, wall_s) for each in world.ends_s if world.needs_person(each)}
            if caused_s != self._caused_s:
                self._changed_s = self._boards_s = wall_s
            self._caused_s, self._troubled_s = caused_s, wall_s
            self._needed_s |= dict.fromkeys(caused_s, wall_s)
        for need, ends_s in world.ends_s.items():
            if ends_s <= wall_s and need not in self._open:
                known_s, needed_s = world.known_s.get(need, math.inf), self._needed_s.get(need, 0.0)
                self._open[need] = NeedOutage(need, ends_s, known_s, self._caused_s.get(need), needed_s)
                self.history.outages.append(self._open[need])
                self._repairs_s.setdefault(need, wall_s + _UNNOTICED_S.get(need, DAY_S))
            elif ends_s > wall_s and need in self._open:
                self._open.pop(need).ended_s = wall_s

    def _read_messages(self, wall_s: float) -> None:
        self._looked_s, habit = wall_s, self._plan.habit
        for each in self._rules.send_alerts(self._lands_s if wall_s < self._lands_s else 0.0):
            # A repair shows only with the next attempt.
            has_cause = any(wall_s - self._needed_s.get(need, 0.0) <= DAY_S for need in each.needs)
            is_near = any(map(self._world.is_nearly_gone, each.needs))
            self.history.messages.append(replace(each, has_cause=has_cause, is_nearly_gone=is_near))
            if habit is not Habit.IGNORES and self._dice.random() < 0.7:
                self._rules.acknowledge(each.alert)
            for need in each.needs if habit is Habit.FIXES and has_cause else ():
                self._repairs_s.setdefault(need, wall_s + self._dice.uniform(0, 2) * DAY_S)
        if (alerts := self._rules.list_open_alerts()) != self._alerts:
            self._alerts, self._changed_s = alerts, max(self._changed_s, wall_s - DAY_S + 3 * HOUR_S)

    def _ask_to_board(self, wall_s: float) -> None:
        """Each GO is checked, although the owner seldom flies."""
        world, rules = self._world, self._rules
        # The hardest flight to judge lands just after the next outage has begun.
        ends = [at_s for each in self._caused_s if wall_s < (at_s := world.ends_s[each]) < wall_s + 28 * DAY_S]
        until_s = min(ends) + HOUR_S if ends else wall_s + self._dice.choice((0.5, 3, 7, 14, 21)) * DAY_S
        dates_s = min(world.ends_s[each] for each in (Need.DOMAIN, Need.TOKEN, Need.PASSWORD))
        is_calm = wall_s - self._troubled_s > _SETTLES_S and not world.has_bad_hours(DAY_S)
        is_healthy, no_gos = is_calm and dates_s - wall_s > 50 * DAY_S, rules.list_no_gos(until_s)
        self.history.boardings.append(
            Boarding(wall_s, until_s, is_healthy, rules.list_concerns(), no_gos, rules.oldest_backup_s)
        )
        if not no_gos and self._dice.random() < 0.05:
            self._lands_s = until_s
        self._boards_s = wall_s + self._dice.uniform(0, 1 if ends and not no_gos else 5 if ends else 14) * DAY_S
