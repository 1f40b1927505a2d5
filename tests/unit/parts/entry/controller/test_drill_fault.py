"""The controller passes a drill's fault on once, and says what came of it."""

import asyncio
from dataclasses import dataclass, field

from flightmode.errors import FaultRefused
from flightmode.model.entry import EntryReport, Orders
from flightmode.model.fault import Fault, FaultOrder, Obstacles
from flightmode.parts.entry.controller.drill_fault import LOOKS_AGAIN_S, DrillFault
from flightmode.parts.entry.rules.haproxy_orders import is_news

ORDER = FaultOrder(Fault.ENTRY, "a", 40)


@dataclass
class Entry:
    obstacle: str = ""
    now_s: float = 0.0
    asked: list[object] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.fault = DrillFault(self, lambda: self.now_s, lambda: None)

    async def obstacles(self) -> Obstacles:
        self.asked.append("look")
        return {Fault.HOST: "no node", **({Fault.ENTRY: self.obstacle} if self.obstacle else {})}

    async def make(self, order: FaultOrder) -> bool:
        self.asked.append(order)
        if self.obstacle:
            raise FaultRefused(self.obstacle)
        return True

    async def end(self, drill_id: str) -> None:
        self.asked.append(f"end {drill_id}")

    async def reports(self, orders: Orders | None) -> tuple[str | None, str]:
        for _ in range(4):
            report = self.fault.observe(EntryReport("web"), orders)
            await asyncio.sleep(0)
        return report.fault_obstacle, report.fault_made


async def test_a_fault_is_made_once_and_ended_once() -> None:
    entry = Entry()
    assert await entry.reports(None) == ("", "")
    assert await entry.reports(Orders(1, fault=ORDER)) == ("", "a")
    await entry.reports(Orders(2, fault_ended="a"))
    assert entry.asked == ["look", ORDER, "end a"]


async def test_a_fault_that_was_called_off_is_not_made() -> None:
    entry = Entry()
    assert await entry.reports(Orders(1, fault=ORDER, fault_ended="a")) == ("", "")
    assert ORDER not in entry.asked


async def test_a_refusal_is_reported_until_the_runner_is_ready_again() -> None:
    entry = Entry("too many")
    assert await entry.reports(Orders(1, fault=ORDER)) == ("too many", "")
    entry.obstacle, entry.now_s = "", LOOKS_AGAIN_S
    assert await entry.reports(Orders(1, fault=ORDER)) == ("", "")
    assert entry.asked == [ORDER, "look"]


def test_a_drill_wakes_the_controller() -> None:
    assert is_news(Orders(1), Orders(2, fault=ORDER))
    assert is_news(Orders(1), Orders(2, fault_ended="a"))
