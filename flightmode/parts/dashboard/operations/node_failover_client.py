"""Sends the page's requests to a node that answers, and moves on when that node stops."""

import asyncio
import ssl
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from flightmode.errors import AgentUnavailable, NodeUnreachable, RequestUnfinished
from flightmode.model.hosts.api_and_ssh_address import STALE_S, NodeContact
from flightmode.operations.clients.api import StatusAnswer, freshness_rank
from flightmode.operations.clients.https import HttpsConnection, HttpsReply, RequestNotSent

_CONNECT_S: Final = 2.0
_NOT_AT_A_WITNESS: Final = ("/dashboard/queries", "/first-aid")


@dataclass(frozen=True, slots=True)
class ForwardedRequest:
    """A request of the page."""

    method: str
    target: str
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""


Send = Callable[[str, ForwardedRequest], Awaitable[HttpsReply]]
"""Sends a request to the named node.  Raises NotSent, or else OSError or ValueError."""


class DashboardConnections:
    """HTTPS connections to the nodes, with the operator's certificate."""

    def __init__(self, contacts: Mapping[str, NodeContact], tls: ssl.SSLContext) -> None:
        self._contacts, self._tls = contacts, tls
        self._idle: dict[str, list[HttpsConnection]] = {name: [] for name in contacts}

    async def send(self, node: str, request: ForwardedRequest) -> HttpsReply:
        """Send one request.  Raises as `Send` says.

        A POST gets a new connection.  A dead node then fails in the handshake, when it is certain
        that nothing was sent.
        """
        contact, idle, reads = self._contacts[node], self._idle[node], request.method == "GET"
        line = idle.pop() if reads and idle else HttpsConnection(contact.host, contact.port, self._tls)
        reply = await line.request_with_headers(
            request.method, request.target, request.body, request.headers, connect_s=_CONNECT_S
        )
        if reads:
            idle.append(line)
        else:
            line.close()
        return reply

    def close(self) -> None:
        """Drop the idle connections."""
        for idle in self._idle.values():
            while idle:
                idle.pop().close()


@dataclass(slots=True)
class DashboardNodePool:
    """The nodes, in the order in which they are asked.  The first one serves the page."""

    order: list[str]
    send: Send
    patience_s: float = 1.0
    """After this time without an answer, a GET also goes to the next node."""
    answer_s: float = 15.0
    witnesses: Collection[str] = ()
    """They may not read the primary's statements, and know of no request for first aid."""

    async def forward_get(self, request: ForwardedRequest) -> HttpsReply:
        """Return the first good answer, or else a node's refusal.  Raises NodeUnreachable.

        A 404 is no good answer, because another node may have the page during an upgrade.
        """
        unfit = self.witnesses if request.target.startswith(_NOT_AT_A_WITNESS) else ()
        waiting = [each for each in self.order if each not in unfit]
        refusals, silent = list[HttpsReply](), list[str]()
        running: dict[asyncio.Task[HttpsReply], str] = {}
        try:
            while waiting or running:
                if waiting:
                    node = waiting.pop(0)
                    running[asyncio.create_task(self._send_with_timeout(node, request))] = node
                wait_s = self.patience_s if waiting else None
                done, _ = await asyncio.wait(running, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    node = running.pop(task)
                    try:
                        reply = task.result()
                    except (OSError, ValueError) as failure:
                        silent.append(_format_failure(node, failure))
                        continue
                    if reply.status < 500 and reply.status != 404:
                        self._prefer_node(node)
                        return reply
                    refusals.append(reply)
        finally:
            for task in running:
                task.cancel()
            await asyncio.gather(*running, return_exceptions=True)
        if refusals:
            return max(refusals, key=lambda each: each.status)
        raise _no_node_answers_error(silent)

    async def forward_post(self, request: ForwardedRequest) -> HttpsReply:
        """Send the request to the first node that accepts a connection, and to no other.

        Only a node that says that it has done nothing (FM510), like the witness, is passed over.
        Raises NodeUnreachable if nothing was sent, and RequestUnfinished if the outcome is unknown.
        """
        silent, reply = [], None
        for node in list(self.order):
            try:
                reply = await self._send_with_timeout(node, request)
                if reply.status != 503 or f'"{AgentUnavailable.code}"'.encode() not in reply.body:
                    return reply
            except RequestNotSent as failure:
                silent.append(_format_failure(node, failure))
            except (OSError, ValueError) as failure:
                text = f"{node} got the request but did not answer: it may have been carried out"
                raise RequestUnfinished(text, hint="flightmode status") from failure
        if reply is None:
            raise _no_node_answers_error(silent)
        return reply

    def skip_stale_node(self, statuses: Sequence[StatusAnswer]) -> None:
        """Move on if the first node answers but knows nothing new, as one that is cut off does."""
        current = [
            each.node
            for each in sorted(statuses, key=freshness_rank)
            if each.status.store_reachable and each.status.age_s < STALE_S
        ]
        if current and self.order[0] not in current:
            self._prefer_node(current[0])

    async def _send_with_timeout(self, node: str, request: ForwardedRequest) -> HttpsReply:
        async with asyncio.timeout(self.answer_s):
            return await self.send(node, request)

    def _prefer_node(self, node: str) -> None:
        self.order.sort(key=lambda each: each != node)


def _format_failure(node: str, failure: Exception) -> str:
    return f"{node}: {str(failure) or 'no answer in time'}"


def _no_node_answers_error(silent: Sequence[str]) -> NodeUnreachable:
    return NodeUnreachable(f"no node answers ({'; '.join(silent)})", hint="flightmode status")
