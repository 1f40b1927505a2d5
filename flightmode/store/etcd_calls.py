"""Calls to any member of an etcd cluster, with a deadline: `read` reads and `send_write` writes."""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Final

from flightmode.errors import StoreRefused, StoreUnknown
from flightmode.store.etcd_endpoint_selection import EtcdEndpoints, FreshnessFloor
from flightmode.store.etcd_http_request import EtcdGateway, EtcdRequestFailed
from flightmode.store.etcd_messages import Json, MalformedEtcdAnswer, parse_header

HEDGE_S: Final = 0.2
"""How long a read waits for an answer before it also asks the next member.

Where members are far apart, every read takes this long.  See `hedge_delay_s`.
"""
PAUSE_S: Final = 0.05
"""The pause before one read retries a member that has just failed."""


def hedge_delay_s(recent_s: Iterable[float], deadline_s: float) -> float:
    """How long a read waits for one member, given the times of the last reads.

    A read that is merely as slow as usual must not open a TLS connection to the next member.  But
    that member must keep enough of the deadline for its handshake.
    """
    return max(HEDGE_S, min(1.5 * min(recent_s, default=0.0), 0.4 * deadline_s))


@dataclass(frozen=True, slots=True)
class EtcdCall[T]:
    """One unary RPC.  `parse` raises Malformed for an invalid answer."""

    path: str
    body: Json
    parse: Callable[[Json], T]
    local: bool = False
    """Whether the member answers from its own state, so that its revision may lag behind."""


@dataclass(slots=True)
class _HedgedRead[T]:
    """The running attempts of one read, and the failures of the finished ones."""

    ends_at_s: float
    running: dict[str, asyncio.Task[T | EtcdRequestFailed]] = field(default_factory=dict)
    failures: dict[str, EtcdRequestFailed] = field(default_factory=dict)

    def remaining_s(self) -> float:
        return max(self.ends_at_s - asyncio.get_running_loop().time(), 0.0)

    async def wait_for_attempt(self, wait_s: float) -> tuple[str, T] | None:
        """Wait at most `wait_s` for an attempt to end.

        Return the URL and answer of a successful one.
        """
        await asyncio.wait(
            self.running.values(), timeout=min(wait_s, self.remaining_s()), return_when=asyncio.FIRST_COMPLETED
        )
        for url, task in list(self.running.items()):
            if not task.done():
                continue
            del self.running[url]
            answer = task.result()
            if not isinstance(answer, EtcdRequestFailed):
                return url, answer
            self.failures[url] = answer
        return None

    async def cancel_attempts(self) -> None:
        """Cancel the remaining attempts."""
        for task in self.running.values():
            task.cancel()
        await asyncio.gather(*self.running.values(), return_exceptions=True)


class EtcdCaller:
    """Makes unary calls.  Each ends by its deadline, with a valid answer or with StoreUnknown."""

    def __init__(
        self, gateway: EtcdGateway, endpoints: EtcdEndpoints, clock: Callable[[], float], deadline_s: float
    ) -> None:
        self._gateway = gateway
        self._endpoints = endpoints
        self._clock = clock
        self._deadline_s = deadline_s
        self._recent_s = deque[float](maxlen=8)
        self.floor = FreshnessFloor()

    async def send_write[T](self, call: EtcdCall[T]) -> T:
        """Send a write.  Another member is tried only if no byte was sent yet.

        After StoreUnknown, the write may have happened, or may still happen.
        """
        race = _HedgedRead[T](self._next_deadline_s())
        urls = self._endpoints.urls_by_preference()
        for position, url in enumerate(urls):
            connect_s = race.remaining_s() / (len(urls) - position)
            answer = await self._try_member(url, call, race.ends_at_s, connect_s)
            if not isinstance(answer, EtcdRequestFailed):
                self._endpoints.prefer(url, self._clock())
                return answer
            race.failures[url] = answer
            if answer.sent:
                break
        raise self._build_unknown_error(race.failures)

    async def read[T](self, call: EtcdCall[T]) -> T:
        """Do a linearizable read, asking more and more members until one answers.

        Raises StoreUnknown.
        """
        race = _HedgedRead[T](self._next_deadline_s())
        patience_s = hedge_delay_s(self._recent_s, self._deadline_s)
        try:
            for url, alone_s in self._endpoints.schedule_read_attempts(self._clock(), patience_s):
                if not race.remaining_s() or self._is_retry_useless(race.failures):
                    break
                if url in race.failures and not race.running:
                    await asyncio.sleep(min(PAUSE_S, race.remaining_s()))
                if url not in race.running:
                    attempt = self._try_member(url, call, race.ends_at_s, race.remaining_s())
                    race.running[url] = asyncio.create_task(attempt)
                won = await race.wait_for_attempt(alone_s)
                if won is not None:
                    self._endpoints.prefer(won[0], self._clock())
                    if not call.local:
                        self._recent_s.append(self._deadline_s - race.remaining_s())
                    return won[1]
        finally:
            await race.cancel_attempts()
        raise self._build_unknown_error(race.failures)

    async def call_member[T](self, url: str, call: EtcdCall[T], within_s: float | None = None) -> T:
        """Call one specific member.  Raises StoreUnknown.

        `within_s` replaces the usual deadline, for a slow call.
        """
        ends_at_s = self._next_deadline_s()
        if within_s is not None:
            ends_at_s += within_s - self._deadline_s
        answer = await self._try_member(url, call, ends_at_s, self._deadline_s)
        if isinstance(answer, EtcdRequestFailed):
            raise self._build_unknown_error({url: answer})
        return answer

    async def _try_member[T](
        self, url: str, call: EtcdCall[T], ends_at_s: float, connect_s: float
    ) -> T | EtcdRequestFailed:
        """Make one request to one member, and record it if the member fails."""
        floor = self.floor
        try:
            async with self._gateway.enforce_deadline(ends_at_s):
                answer = await self._gateway.post(url, call.path, call.body, connect_s)
            self._check_answer_fresh(call, answer, floor)
            parsed = call.parse(answer)
        except TimeoutError:
            failure = EtcdRequestFailed("no answer in time")
        except MalformedEtcdAnswer as error:
            failure = EtcdRequestFailed(str(error))
        except EtcdRequestFailed as error:
            failure = error
        else:
            return parsed
        self._endpoints.record_failure(url, self._clock())
        return failure

    def _check_answer_fresh[T](self, call: EtcdCall[T], answer: Json, floor: FreshnessFloor) -> None:
        """Raise Malformed if the answer is stale or from another cluster.

        Otherwise raise the floor.
        """
        if call.local and "header" not in answer:
            return  # The answers to MoveLeader and Alarm have none before etcd 3.5.
        header = parse_header(answer)
        if call.local:
            return FreshnessFloor(floor.cluster_id).check(header)
        floor.check(header)
        self.floor = self.floor.advance(header)

    def _next_deadline_s(self) -> float:
        return asyncio.get_running_loop().time() + self._deadline_s

    def _is_retry_useless(self, failures: dict[str, EtcdRequestFailed]) -> bool:
        """Whether a retry is useless:
        the client is closed, or every member refused a certificate."""
        return self._gateway.closed.is_set() or (
            len(failures) == len(self._endpoints.urls) and all(failure.refused for failure in failures.values())
        )

    def _build_unknown_error(self, failures: dict[str, EtcdRequestFailed]) -> StoreUnknown:
        """Build the error that lists each member's failure."""
        told = "; ".join(f"{url}: {failure}" for url, failure in failures.items())
        if failures and all(failure.refused for failure in failures.values()):
            return StoreRefused(f"a certificate was not accepted ({told})")
        return StoreUnknown(f"no answer from etcd ({told or 'no member was reached in time'})")
