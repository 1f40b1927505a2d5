"""What makes pages slow and tasks fail: a bad release, or one of the causes that must not count against a good one."""

import math
from enum import StrEnum
from random import Random
from typing import Final

from flightmode.machine.count_tasks import TaskRun
from simulator.releases.site import BOT, BUSIEST, NEW, Request
from simulator.releases.workers import TASKS

DEPLOY_S: Final = 120.0
_NOISY_S: Final = 300.0
"""An outage begins within this time after the deploy."""


class Trouble(StrEnum):
    SLOW_PAGE = "the release makes the busiest page slow"
    FAILING_TASKS = "the release makes every task fail"
    QUIET_SITE = "the same, on a site whose pages are quiet"
    SLOW_AND_FAILING = "the release does both"
    COLD_START = "each start is slow for up to 30 s"
    COLD_CACHE = "the deploy empties the cache, for up to 150 s"
    BUSY_MACHINE = "one machine is slow"
    BUSY_DATABASE = "the database is busy, once or twice"
    THIRD_PARTY = "a third party makes a page slow and tasks fail, for up to an hour"
    FLAKY_THIRD_PARTY = "the same, on and off"
    MIGRATION = "requests wait for a migration, or get the maintenance page"
    SLOW_BOT = "a bot's requests are slow"
    TASK_BURST = "a burst of tasks, of which some fail"
    EVERYTHING = "all these causes together"


BAD: Final = (Trouble.SLOW_PAGE, Trouble.FAILING_TASKS, Trouble.QUIET_SITE, Trouble.SLOW_AND_FAILING)
NOISE: Final = tuple(trouble for trouble in Trouble if trouble not in BAD)
_Periods = list[tuple[float, float]]


def _is_within(periods: _Periods, now_s: float) -> bool:
    return any(begins_s <= now_s < ends_s for begins_s, ends_s in periods)


class Noise:
    """The troubles of one run.  Every run also has uneven response times, and may have stray failures."""

    def __init__(self, trouble: Trouble, random: Random, *, is_outage_plain: bool) -> None:
        """`is_outage_plain`: whether the log shows that a third party's failures come from another service."""
        self._is_outage_plain = is_outage_plain
        self.troubles = NOISE if trouble is Trouble.EVERYTHING else (trouble,)
        self.started_s: dict[str, float] = {}
        self.held_until_s = 0.0
        self._random = random
        self._usual_ms = {BUSIEST: 50.0}
        self._spread = random.choice((0.2, 0.5, 1.0))
        self._stray_failures = random.choice((0.0, 0.01, 0.05))
        # A bad release's site may start cold too.
        self._cold_s = random.uniform(5, 30) if Trouble.COLD_START in self.troubles else random.choice((0, 0, 5))
        self._is_only_new_cold = random.random() < 0.5
        self._timeout_s = random.choice((0.1, 5.0, 30.0))
        self._all_slow = self._choose_periods(Trouble.BUSY_DATABASE, random.randint(1, 2), 400)
        if Trouble.COLD_CACHE in self.troubles:
            self._all_slow.append((DEPLOY_S, DEPLOY_S + random.uniform(20, 150)))
        self._busy_machine = self._choose_periods(Trouble.BUSY_MACHINE, 1, 600)
        self._outages = self._choose_periods(Trouble.THIRD_PARTY, 1, 3600) + self._choose_flaky_periods()
        self._bursts = self._choose_periods(Trouble.TASK_BURST, 1, 120)

    def _choose_periods(self, trouble: Trouble, count: int, longest_s: float) -> _Periods:
        """Half of them begin with the deploy, which is the hardest case."""
        random = self._random
        periods = []
        for _ in range(count if trouble in self.troubles else 0):
            begins_s = DEPLOY_S + random.uniform(0, random.choice((15, _NOISY_S)))
            periods.append((begins_s, begins_s + math.exp(random.uniform(math.log(20), math.log(longest_s)))))
        return periods

    def _choose_flaky_periods(self) -> _Periods:
        periods = self._choose_periods(Trouble.FLAKY_THIRD_PARTY, 1, 120)
        while periods and periods[-1][1] < DEPLOY_S + 3600:
            begins_s = periods[-1][1] + self._random.expovariate(1 / 180)
            periods.append((begins_s, begins_s + self._random.expovariate(1 / 60)))
        return periods

    def time_request(self, request: Request) -> float:
        """Return its milliseconds."""
        now_s = request.now_s
        if request.page not in self._usual_ms:
            self._usual_ms[request.page] = self._random.choice((5, 30, 80, 250, 900))
        took_ms = self._usual_ms[request.page] * self._random.lognormvariate(0, self._spread)
        is_cold = now_s - self.started_s.get(request.machine, -math.inf) < self._cold_s
        is_bad = request.release == NEW and self.troubles[0] in (Trouble.SLOW_PAGE, Trouble.SLOW_AND_FAILING)
        if request.page == BUSIEST and (is_bad or request.client == BOT or _is_within(self._outages, now_s)):
            took_ms += 850
        if is_cold and (request.release == NEW or not self._is_only_new_cold):
            took_ms += 1500
        if _is_within(self._all_slow, now_s) or (request.machine == "web1" and _is_within(self._busy_machine, now_s)):
            took_ms = 10 * took_ms + 500
        return took_ms + 1000 * max(0.0, self.held_until_s - now_s)

    def run_task(self, name: str, release: str, now_s: float) -> TaskRun:
        """Return how and when it ends."""
        if release == NEW and self.troubles[0] in BAD and self.troubles[0] is not Trouble.SLOW_PAGE:
            return TaskRun(name, True, now_s + 0.05)
        if name == TASKS[0] and _is_within(self._outages, now_s):
            return TaskRun(name, True, now_s + self._timeout_s, self._is_outage_plain)
        share = 0.2 if _is_within(self._bursts, now_s) or _is_within(self._all_slow, now_s) else self._stray_failures
        return TaskRun(name, self._random.random() < share, now_s + self._random.expovariate(1.0))

    def scale_tasks(self, now_s: float) -> float:
        """Return how many times more tasks than usual are queued."""
        return 10.0 if _is_within(self._bursts, now_s) else 1.0
