"""Keeps clients busy while their primary crashes, and finds the transactions that were hit."""

import random
import threading
import time
from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass

from bench.harness.postgres_servers import eventually
from bench.replays.replay_checker import Fault, Told, View
from bench.replays.replay_pair import Crash, Kind, Pair

RETRY, UNKNOWN = "40001", "08007"


@dataclass(slots=True)
class Attempt:
    """One transaction or request.  Nobody repeats it after an error."""

    mix: str
    view: View
    began_s: float
    what: str = ""
    commit_s: float | None = None
    """When the client sent the request that commits a write."""
    ended_s: float = 0.0
    error: str | None = None
    """Its SQLSTATE and message."""

    def on_error(self, sqlstate: str | None, message: str) -> None:
        """Believe what the error says."""
        self.error = f"{sqlstate} {message.strip()}"
        if sqlstate == UNKNOWN:
            self.view.told = Told.COMMITTED if "has committed" in message else Told.UNKNOWN
        else:
            self.view.told = Told.ROLLED_BACK if sqlstate else Told.UNKNOWN


Client = Callable[[], Attempt]
"""Makes one attempt at each call."""


@dataclass
class Run:
    attempts: list[Attempt]
    crashes: list[Crash]
    faults: list[Fault]
    """What went wrong besides the data: clients that hang, and errors that no crash excuses."""

    def crash_during(self, from_s: float, until_s: float) -> Crash | None:
        """Return the first crash that lies wholly between two moments."""
        at = bisect_left(self.crashes, from_s, key=lambda crash: crash.from_s)
        return next((each for each in self.crashes[at : at + 1] if each.until_s <= until_s), None)

    def under_way(self) -> list[Attempt]:
        """Return those that spanned a crash, and all that got an error."""
        return [each for each in self.attempts if each.error or self.crash_during(each.began_s, each.ended_s)]

    def doubts(self) -> list[Attempt]:
        """Return those whose commit was sent and not yet answered at a crash."""
        return [
            each
            for each in self.attempts
            if each.commit_s and (each.error or self.crash_during(each.commit_s, each.ended_s))
        ]


def run(pair: Pair, clients: Sequence[Client], kinds: Sequence[Kind], count: int, seed: int) -> Run:
    """Crash `count` times.  Before each crash, all clients work again."""
    dice, stop = random.Random(seed), threading.Event()
    logs: list[list[Attempt]] = [[] for _ in clients]
    done = Run([], [], [])
    with ThreadPoolExecutor(len(clients)) as threads:
        jobs = [threads.submit(_work, *each, stop) for each in zip(clients, logs, strict=True)]
        try:
            _await_progress(logs, jobs)
            for kind in dice.choices(kinds, [each.weight for each in kinds], k=count):
                time.sleep(dice.uniform(0, 0.03))
                done.crashes.append(pair.crash(kind, dice))
                _await_progress(logs, jobs)
                pair.mend()
            stop.set()
            eventually("the clients end", lambda: all(job.done() for job in jobs))
        except TimeoutError as error:
            done.faults.append(Fault("hang", _hang(pair, error, done.crashes)))
        finally:
            stop.set()
            if not all(job.done() for job in jobs):
                pair.proxy.stop()
    done.attempts = [attempt for log in logs for attempt in log]
    if not done.faults:
        for job in jobs:
            job.result()
    done.faults += [
        Fault("unexpected error", f"{each.view.tag} ({each.what}): {each.error}")
        for each in done.attempts
        if each.error and not each.error.startswith((RETRY, UNKNOWN))
    ]
    return done


def _work(client: Client, log: list[Attempt], stop: threading.Event) -> None:
    while not stop.is_set():
        log.append(client())


def _await_progress(logs: Sequence[Sequence[Attempt]], jobs: Sequence[Future[None]]) -> None:
    """Wait until each client has begun and ended an attempt.  Raises what a client has raised."""
    since_s = time.monotonic()

    def all_work() -> bool:
        for job in jobs:
            if job.done():
                job.result()
        return all(log and log[-1].began_s > since_s for log in logs)

    eventually("every client goes on", all_work)


def _hang(pair: Pair, error: TimeoutError, crashes: Sequence[Crash]) -> str:
    sessions = pair.ask(
        "SELECT pid, state, wait_event, pg_blocking_pids(pid), left(query, 80)"
        " FROM pg_stat_activity WHERE backend_type = 'client backend'"
    )
    last = f"crash {len(crashes)} ({crashes[-1].kind.name})" if crashes else "the start"
    return "\n".join([f"after {last}: {error}", *map(str, sessions), pair.proxy.log_tail()])


def share(attempts: Sequence[Attempt]) -> str:
    """Say how many of these noticed nothing."""
    calm = sum(each.error is None for each in attempts)
    percent = f" ({calm / len(attempts):.1%})" if attempts else ""
    return f"{len(attempts)} under way, {calm} noticed nothing{percent}"


def print_counts(counts: Mapping[str, int]) -> None:
    for what, count in sorted(counts.items()):
        print(f"  {count:6d} {what}", flush=True)
