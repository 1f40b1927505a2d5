"""The controller passes a drill's fault on once, and says what came of it."""

import asyncio
from dataclasses import dataclass, field

from flightmode.errors import FaultRefused
from flightmode.model.drills.drill_fault import DrillFaultKind, FaultOrder, Obstacles
from flightmode.model.web.entry import EntryOrders, EntryReport
from flightmode.parts.entry.haproxy.drill_fault_relay import LOOKS_AGAIN_S, DrillFaultRelay
from flightmode.parts.entry.haproxy.rules.orders import have_orders_changed

ORDER = FaultOrder(DrillFaultKind.ENTRY, "a", 40)


@dataclass
class Entry:
    obstacle: str = ""
    now_s: float = 0.0
    asked: list[object] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.fault = DrillFaultRelay(self, lambda: self.now_s, lambda: None)

    async def find_obstacles(self) -> Obstacles:
        self.asked.append("look")
        return {
            DrillFaultKind.HOST: "no node",
            **({DrillFaultKind.ENTRY: self.obstacle} if self.obstacle else {}),
        }

    async def inject_fault(self, order: FaultOrder) -> bool:
        self.asked.append(order)
        if self.obstacle:
            raise FaultRefused(self.obstacle)
        return True

    async def end_fault(self, drill_id: str) -> None:
        self.asked.append(f"end {drill_id}")

    async def reports(self, orders: EntryOrders | None) -> tuple[str | None, str]:
        for _ in range(4):
            report = self.fault.relay_and_report(EntryReport("web"), orders)
            await asyncio.sleep(0)
        return report.fault_obstacle, report.fault_made


async def test_a_fault_is_made_once_and_ended_once() -> None:
    entry = Entry()
    assert await entry.reports(None) == ("", "")
    assert await entry.reports(EntryOrders(1, fault=ORDER)) == ("", "a")
    await entry.reports(EntryOrders(2, fault_ended="a"))
    assert entry.asked == ["look", ORDER, "end a"]


async def test_a_fault_that_was_called_off_is_not_made() -> None:
    entry = Entry()
    assert await entry.reports(EntryOrders(1, fault=ORDER, fault_ended="a")) == ("", "")
    assert ORDER not in entry.asked


async def test_a_refusal_is_reported_until_the_runner_is_ready_again() -> None:
    entry = Entry("too many")
    assert await entry.reports(EntryOrders(1, fault=ORDER)) == ("too many", "")
    entry.obstacle, entry.now_s = "", LOOKS_AGAIN_S
    assert await entry.reports(EntryOrders(1, fault=ORDER)) == ("", "")
    assert entry.asked == [ORDER, "look"]


def test_a_drill_wakes_the_controller() -> None:
    assert have_orders_changed(EntryOrders(1), EntryOrders(2, fault=ORDER))
    assert have_orders_changed(EntryOrders(1), EntryOrders(2, fault_ended="a"))
