"""When an entry announces the anycast address."""

from flightmode.errors import HookFailed
from flightmode.model.web.entry import (
    EntryMachine,
    EntryReport,
    EntryRequests,
    EntrySite,
    MachineDrain,
    MaintenanceMode,
)
from flightmode.model.web.floating_address import FloatingSettings
from flightmode.parts.entry.floating.announcer import EVERY_S, AnycastAnnouncer

MACHINES = tuple(EntryMachine(name, name, ("192.0.2.1",)) for name in ("ams", "fra"))
SITE = EntrySite(("shop.example",), MACHINES, floating=FloatingSettings("203.0.113.9", "bird", True))
NONE = EntryRequests()


class Entry:
    def __init__(self) -> None:
        self.now_s, self.problem, self.calls = 0.0, "", list[str]()
        self.announcer = AnycastAnnouncer(self.hook, lambda: self.now_s, self.wake)
        self.report, self.is_woken = EntryReport("ams"), False

    def wake(self) -> None:
        self.is_woken = True

    async def hook(self, verb: str, machine: EntryMachine) -> None:
        self.calls.append(verb)
        if self.problem:
            raise HookFailed(self.problem)

    async def after(self, seconds: float, wishes: EntryRequests, *, runs: bool = True) -> str:
        self.now_s, self.calls = self.now_s + seconds, []
        plain, self.is_woken = EntryReport("ams", is_running=runs), False
        self.report = self.announcer.update_route(plain, SITE, wishes)
        if self.announcer.call is not None:
            await self.announcer.call
        if self.is_woken:
            self.report = self.announcer.update_route(plain, SITE, wishes)
        return " ".join(self.calls)


async def test_only_a_full_drain_withdraws_and_never_on_all_machines() -> None:
    entry = Entry()
    assert await entry.after(1, NONE) == "announce"
    assert await entry.after(1, EntryRequests((MachineDrain("ams", app_only=True), MachineDrain("fra")))) == ""
    assert await entry.after(1, EntryRequests(maintenance=MaintenanceMode())) == ""
    assert entry.report.announces is True
    assert await entry.after(1, EntryRequests((MachineDrain("ams"),))) == "withdraw"
    assert entry.report.announces is False
    assert await entry.after(1, EntryRequests((MachineDrain("ams"), MachineDrain("fra")))) == "announce"


async def test_haproxy_must_stay_away_to_count_as_gone() -> None:
    entry = Entry()
    await entry.after(0, NONE)
    assert await entry.after(1, NONE, runs=False) == ""
    assert await entry.after(1, NONE) == "announce"
    assert await entry.after(5, NONE, runs=False) == ""
    assert await entry.after(5, NONE, runs=False) == "withdraw"


async def test_the_call_is_repeated_and_a_failure_leaves_the_route_unknown() -> None:
    entry = Entry()
    await entry.after(0, NONE)
    entry.problem = "BIRD does not answer"
    assert await entry.after(EVERY_S, NONE) == "announce"
    assert (entry.report.announces, entry.report.hook_problem) == (None, entry.problem)
    entry.problem = ""
    await entry.after(EVERY_S, NONE)
    assert (entry.report.announces, entry.report.hook_problem) == (True, "")
