"""A proxy's counters, with the shipped summary and the shipped rule behind them."""

from collections import Counter
from dataclasses import dataclass, field

from flightmode.model.customers import Causes
from flightmode.model.traffic import EVERY_S, ErrorCount, PoolCounts, Queue, Sample, Traffic
from flightmode.preflight.clients import hurt_clients
from flightmode.preflight.evidence import Evidence, Expected, Heard
from flightmode.preflight.finding import Finding
from flightmode.preflight.traffic_window import Window, advanced, traffic_of


@dataclass(slots=True)
class Period:
    """What clients got between two samples.  Errors are counted by SQLSTATE."""

    succeeded: int = 0
    errors: dict[str, int] = field(default_factory=dict)
    by_hand: dict[str, int] = field(default_factory=dict)
    refused: dict[str, int] = field(default_factory=dict)
    slow: int = 0
    slow_waits: int = 0
    queue: Queue = field(default_factory=Queue)
    lock_waiters: int = 0

    def fail(self, sqlstate: str, count: int) -> None:
        if count:
            self.errors[sqlstate] = self.errors.get(sqlstate, 0) + count


class Proxy:
    """One pool of one proxy."""

    def __init__(self, expected: Expected | None = None) -> None:
        self.now_s = 0.0
        self.traffic = Traffic()
        self._expected, self._window = expected or Expected(), Window()
        self._counts = PoolCounts("shop", "app")
        self._errors = Counter[str](), Counter[str](), Counter[str]()

    def after(self, period: Period) -> tuple[Finding, ...]:
        """Let one period pass, and return what a node finds in the proxy's next report."""
        self.now_s += EVERY_S
        errors, by_hand, refused = self._errors
        errors.update(period.errors)
        by_hand.update(period.by_hand)
        refused.update(period.refused)
        before = self._counts
        self._counts = PoolCounts(
            before.database,
            before.user,
            before.succeeded + period.succeeded,
            before.slow + period.slow,
            before.slow_waits + period.slow_waits,
            (*_counted(errors), *_counted(by_hand, by_hand=True)),
            period.queue,
        )
        self._window = advanced(
            self._window, Sample(self.now_s, (self._counts,), _counted(refused))
        )
        self.traffic = traffic_of(self._window)
        heard, causes = Heard("web", 0.0, self.traffic), Causes(period.lock_waiters)
        return tuple(hurt_clients(Evidence(self._expected, proxies=(heard,), causes=causes)))


def _counted(errors: Counter[str], *, by_hand: bool = False) -> tuple[ErrorCount, ...]:
    return tuple(ErrorCount(code, n, f"the text of {code}", by_hand) for code, n in errors.items())
