"""Measures how late a new alarm arrives after two others have rung unanswered for a while.

    ./dev bench ntfy [--minutes 15]

Two people use a real ntfy server with its default limits and the daily limit of ntfy.sh.  The
steward's own code sends and polls; only the alarms are scripted.  The second person is called after
30 s.  A third alarm begins a minute before the end, and its button is pressed as it arrives.

It runs twice, side by side: with etcd (a round each 5 s), and without (a round each second).
The exit status is 1 if the server refused a request, or the alarm or its answer did not arrive.
"""

import asyncio
import json
import tempfile
import time
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from datetime import UTC
from pathlib import Path
from typing import Annotated, Any, cast

import aiohttp
import typer

from bench.harness import clean_exit
from bench.harness.ports import free_port
from chaos.ntfy_server import RealNtfy, real_ntfy
from flightmode.alerts.channels.ntfy import Ntfy
from flightmode.alerts.delivery import AlertDelivery
from flightmode.alerts.duty import AlertsDuty, AlertStatusSource
from flightmode.alerts.rules.book import AlertBook, apply_signals
from flightmode.alerts.rules.messages import EscalationPlan
from flightmode.alerts.rules.offline import OfflineBook
from flightmode.alerts.rules.signals import AlertLevel, AlertSignal
from flightmode.steward.duty import DutyContext

PEOPLE = ("jo", "anna")
NEW = "The new alarm"


def alarm(cause: str) -> AlertSignal:
    return AlertSignal("FM602", cause, AlertLevel.ALARM, "A benchmark.", cause, "flightmode status")


class Scripted(AlertsDuty):
    """A steward that sees the alarms of the script."""

    signals: Sequence[AlertSignal] = (alarm("The first alarm"), alarm("The second alarm"))
    book = AlertBook()

    async def _update_book_from_status(self, book: AlertBook, reports: object) -> AlertBook:
        self.book = apply_signals(book, self.signals, time.time())
        return self.book


@dataclass
class Surroundings:
    """What a steward asks of etcd and of the other nodes.  Only the alert book is there."""

    book: AlertBook | None = None

    @property
    def reports(self) -> Surroundings:
        return self

    async def read_report(self, kind: type, duty: str) -> AlertBook | None:
        return self.book if kind is AlertBook else None

    async def read_request(self, kind: type, duty: str) -> None:
        return None

    async def read_readings(self) -> tuple[()]:
        return ()

    async def publish(self, book: AlertBook) -> None:
        self.book = book

    async def is_sending(self, node: str) -> bool:
        return False

    async def told(self, nodes: Collection[str]) -> Sequence[OfflineBook]:
        return ()


@dataclass
class Phones:
    """Both people's phones."""

    messages: list[dict[str, Any]] = field(default_factory=list)
    rang_s: float | None = None
    """When the new alarm arrived."""

    async def listen(self, server: RealNtfy) -> None:
        url = f"{server.url}/{','.join(PEOPLE)}/json?since=all"
        async with server.phone.get(url, timeout=aiohttp.ClientTimeout()) as reply:
            async for line in reply.content:
                event = json.loads(line)
                if event["event"] == "message":
                    self.messages.append(event)
                    if self.rang_s is None and NEW in event["message"]:
                        self.rang_s = time.time()
                        await server.press(event)


async def rounds(steward: Scripted, around: Surroundings, *, etcd: bool) -> None:
    while True:
        await (steward.work(cast("DutyContext", around)) if etcd else steward.work_without_etcd())
        await asyncio.sleep(5.0 if etcd else 1.0)


async def measure(room: Path, minutes: float, *, etcd: bool) -> bool:
    """Print the figures of one run, and return whether all went well."""
    async with real_ntfy(room, free_port(), visitor_message_daily_limit=250) as server:
        delivery = AlertDelivery(
            cluster="shop",
            plan=EscalationPlan(PEOPLE, escalate_after_s=30),
            names={each: each for each in PEOPLE},
            channels={each: (Ntfy(server.url, each),) for each in PEOPLE},
            zone=UTC,
            digest_at=(8, 0),
        )
        around, phones = Surroundings(), Phones()
        client = cast("AlertStatusSource", around)
        steward = Scripted("ams", ("ams",), client, delivery, room / "alerts.json", time.time)
        async with asyncio.TaskGroup() as group:
            works = (phones.listen(server), rounds(steward, around, etcd=etcd))
            tasks = [group.create_task(each) for each in works]
            await asyncio.sleep(minutes * 60 - 60)
            steward.signals, began_s = (*steward.signals, alarm(NEW)), time.time()
            await asyncio.sleep(60)
            for task in tasks:
                task.cancel()
        await delivery.close()
        requests, refused = await server.requests(), await server.requests("429")
    answered_s, rang_s = steward.book.alerts[-1].acknowledged_wall_s, phones.rang_s
    print(f"{'with' if etcd else 'without'} etcd, {minutes:g} minutes:")
    print(f"  {requests} requests, {refused} refused with 429, {len(phones.messages)} messages")
    print(f"  the new alarm arrived {_after(began_s, rang_s)}")
    print(f"  its answer was collected {_after(rang_s, answered_s)}")
    return not refused and answered_s is not None


def _after(start_s: float | None, end_s: float | None) -> str:
    return "never" if start_s is None or end_s is None else f"after {end_s - start_s:.1f} s"


def main(minutes: Annotated[float, typer.Option(min=1.1)] = 15.0) -> None:
    """Measure with and without etcd."""

    async def run(*, etcd: bool) -> bool:
        with tempfile.TemporaryDirectory() as room:
            return await measure(Path(room), minutes, etcd=etcd)

    async def both() -> bool:
        return all(await asyncio.gather(run(etcd=True), run(etcd=False)))

    raise typer.Exit(0 if asyncio.run(both()) else 1)


if __name__ == "__main__":
    clean_exit.run(main)
