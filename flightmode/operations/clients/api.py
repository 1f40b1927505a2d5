"""The client for the nodes' APIs, as an operator uses it."""

import asyncio
import json
import ssl
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, fields, is_dataclass
from typing import Any, Self

from flightmode.errors import (
    AgentUnavailable,
    ClusterTooOld,
    FlightmodeError,
    NodeUnreachable,
    RecordUnreadable,
    WrongAnswer,
    error_from_code,
)
from flightmode.model.hosts.api_and_ssh_address import STALE_S, NodeContact
from flightmode.model.hosts.release_order import OLDEST_VERSION, is_older
from flightmode.model.monitoring.finding import Finding
from flightmode.model.monitoring.status import OPTIONAL_KEYS, Status
from flightmode.operations.clients.https import HttpsConnection, RequestNotSent
from flightmode.store import codec

_CONNECT_S = 2.0
_ANSWER_S = 5.0


@dataclass(frozen=True, slots=True)
class NodeResponse:
    """One node's answer."""

    node: str
    status: int
    body: Any


class ClusterClient:
    """The nodes' APIs.  A context manager."""

    def __init__(
        self,
        nodes: Mapping[str, NodeContact],
        tls: ssl.SSLContext,
        only: str | None = None,
        login: Callable[[str], str] = str,
        doubt: Callable[[], object] = lambda: None,
    ) -> None:
        """`login` returns the `ssh` arguments for a host, for use in hints.

        `doubt` is called when no node answers, and raises if the certificate is the cause.
        """
        self._nodes = {name: each for name, each in nodes.items() if only in (None, name)}
        self._login, self._doubt = login, doubt
        self._lines = {name: HttpsConnection(each.host, each.port, tls) for name, each in self._nodes.items()}
        self._turns = {name: asyncio.Lock() for name in self._nodes}

    @property
    def nodes(self) -> Sequence[str]:
        """The nodes that it may ask."""
        return tuple(self._nodes)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        for line in self._lines.values():
            line.close()

    def prefer_node(self, node: str) -> None:
        """Let `post` begin with this node."""
        self._nodes = dict(sorted(self._nodes.items(), key=lambda each: each[0] != node))

    async def get(self, node: str, path: str) -> NodeResponse:
        """Ask one node.  Raises NodeUnreachable.  An error response is returned, not raised."""
        return await self._send_request("GET", node, path, None)

    async def get_best(self, path: str, better: Callable[[NodeResponse], float] = lambda _: 0.0) -> NodeResponse:
        """Ask all nodes at once, and return the 200 answer with the lowest `better`.

        If no node answers 200, raises the error that a node returned, or else NodeUnreachable.
        """
        good, _ = await self.get_from_all(path)
        return min(good, key=better)

    async def get_from_all(self, path: str) -> tuple[list[NodeResponse], dict[str, FlightmodeError]]:
        """Ask all nodes at once.  Return the 200 answers, and the error of each other node.

        Raises like `get_best`, so there is always at least one answer.
        """
        replies = await asyncio.gather(*(self._get_or_error(node, path) for node in self._nodes))
        silent = {node: each for node, each in replies if isinstance(each, FlightmodeError)}
        answers = [each for _, each in replies if isinstance(each, NodeResponse)]
        refused = {each.node: error_from_response(each) for each in answers if each.status != 200}
        good = [each for each in answers if each.status == 200]
        if good:
            return good, silent | refused
        raise next(iter(refused.values()), None) or self._unreachable_error(list(silent.values()))

    async def _get_or_error(self, node: str, path: str) -> tuple[str, NodeResponse | FlightmodeError]:
        try:
            return node, await self._send_request("GET", node, path, None)
        except FlightmodeError as failure:
            return node, failure

    async def post(self, path: str, body: object) -> NodeResponse:
        """Send a request to one node after the other, until one accepts it.

        It moves on only if nothing was sent, or the node can't take requests (FM510).  It never
        moves on after an unknown outcome.  Raises the error that a node returned.
        """
        failures: list[FlightmodeError] = []
        for node in self._nodes:
            try:
                answer = await self._send_request("POST", node, path, body)
            except NodeUnreachable as failure:
                if not isinstance(failure.__cause__, RequestNotSent):
                    raise
                failures.append(failure)
                continue
            if answer.status == 202:
                return answer
            failure_told = error_from_response(answer)
            if failure_told.code != AgentUnavailable.code:
                raise failure_told
            failures.append(failure_told)
        raise self._unreachable_error(failures)

    async def post_to(self, node: str, path: str, body: object) -> NodeResponse:
        """Send a request to one node.  Raises NodeUnreachable, or the error that it returned."""
        answer = await self._send_request("POST", node, path, body)
        if answer.status != 202:
            raise error_from_response(answer)
        return answer

    async def get_patiently(self, node: str, path: str, *, within_s: float) -> NodeResponse:
        """Like `get`, for a route that holds its answer back until something happens."""
        return await self._exchange(
            node, path, within_s, lambda line: line.request("GET", path, b"", connect_s=_CONNECT_S)
        )

    async def post_bytes(self, node: str, path: str, content: bytes, *, within_s: float) -> NodeResponse:
        """Send raw bytes to one node.  Raises NodeUnreachable.  An error response is returned, not raised."""

        async def send(line: HttpsConnection) -> tuple[int, bytes]:
            headers = {"content-type": "application/octet-stream"}
            reply = await line.request_with_headers("POST", path, content, headers, connect_s=_CONNECT_S)
            return reply.status, reply.body

        return await self._exchange(node, path, within_s, send)

    async def _send_request(self, method: str, node: str, path: str, body: object) -> NodeResponse:
        sent = b"" if body is None else json.dumps(body).encode()
        return await self._exchange(
            node, path, _ANSWER_S, lambda line: line.request(method, path, sent, connect_s=_CONNECT_S)
        )

    async def _exchange(
        self, node: str, path: str, within_s: float, send: Callable[[HttpsConnection], Awaitable[tuple[int, bytes]]]
    ) -> NodeResponse:
        url = self._nodes[node].url + path
        try:
            async with self._turns[node], asyncio.timeout(within_s):
                status, answer = await send(self._lines[node])
            return NodeResponse(node, status, json.loads(answer))
        except TimeoutError as failure:
            text = f"{node} does not answer at {url} within {within_s:g} s"
            raise NodeUnreachable(text, hint=self._diagnosis_command(node)) from failure
        except OSError as failure:
            reason = str(failure) or type(failure).__name__
            text = f"{node} does not answer at {url}: {reason}"
            raise NodeUnreachable(text, hint=self._diagnosis_command(node)) from failure
        except ValueError as failure:
            raise WrongAnswer(f"{node} does not answer {url} with JSON") from failure

    def all_failed_error(self, failures: Sequence[FlightmodeError]) -> FlightmodeError:
        """Return the error to raise when every node has failed.  A node's own error comes first."""
        said = (each for each in failures if not isinstance(each, NodeUnreachable))
        return next(said, None) or self._unreachable_error(failures)

    def _unreachable_error(self, failures: Sequence[FlightmodeError]) -> NodeUnreachable:
        self._doubt()
        text = "\n  ".join(("no node answers:", *(each.message for each in failures)))
        return NodeUnreachable(text, hint=self._diagnosis_command(next(iter(self._nodes))))

    def _diagnosis_command(self, node: str) -> str:
        """The command that shows whether the node's machine is up, and its agent runs."""
        login = self._login(self._nodes[node].host)
        return f"ssh {login} systemctl status flightmode-agent"


def error_from_response(answer: NodeResponse) -> FlightmodeError:
    """Convert a node's error response into an exception."""
    told = answer.body.get("error") if isinstance(answer.body, dict) else None
    if not isinstance(told, dict):
        return WrongAnswer(f"{answer.node} answers {answer.status}: {str(answer.body)[:200]}")
    return error_from_code(str(told.get("code")), f"{answer.node} says: {told.get('message')}", str(told.get("hint")))


@dataclass(frozen=True, slots=True)
class StatusAnswer:
    """One node's answer to GET /status."""

    node: str
    status: Status
    body: dict[str, Any]
    """The same as it was sent, for `--json`.  A newer node's has more keys."""


async def fetch_statuses(cluster: ClusterClient) -> list[StatusAnswer]:
    """Return each node's readable status.  Raises like `get_best`, and like `decode_status` if none is readable."""
    answers, _ = await cluster.get_from_all("/status")
    found, failures = [], []
    for each in answers:
        try:
            found.append(StatusAnswer(each.node, decode_status(Status, each.body), each.body))
        except (RecordUnreadable, ClusterTooOld) as failure:
            failures.append(failure)
    if not found:
        raise failures[0]
    return found


async def fetch_freshest_status(cluster: ClusterClient) -> StatusAnswer:
    """Return the status from the best informed node.  Raises like `fetch_statuses`."""
    return min(await fetch_statuses(cluster), key=freshness_rank)


def freshness_rank(answer: StatusAnswer) -> float:
    """Rank an answer, lowest first: nodes that reach etcd, then the leader, then the newest.

    The leader knows best what is happening, unless its agent hangs.
    """
    status, state = answer.status, answer.status.state
    away = 0 if status.store_reachable else 1000
    leads = 0 if state is not None and state.leader == status.node and status.age_s < STALE_S else 10
    return away + leads - (0 if state is None else state.term) * 20 + min(status.age_s, 9)


def decode_status[S: Status](kind: type[S], body: Mapping[str, Any]) -> S:
    """Decode a status.  Raises RecordUnreadable, also if it lacks a key, or ClusterTooOld if its release is why.

    With a default for `writes` or `heard`, a living primary would look dead.
    """
    status = codec.from_data(kind, body)
    missing = sorted(set(_list_missing_keys(status, body)) - OPTIONAL_KEYS)
    if not missing:
        return status
    if status.version and is_older(status.version, OLDEST_VERSION):
        raise ClusterTooOld(
            f"{status.node} runs Flightmode {status.version}, and this command needs {OLDEST_VERSION} or later. "
            "Upgrade the cluster, or log in to a node and type the command there as root"
        )
    raise RecordUnreadable(f"the status from {status.node or 'a node'} lacks {', '.join(missing)}")


def _list_missing_keys(value: object, data: Any) -> Iterator[str]:
    if isinstance(value, tuple):
        for each, its_data in zip(value, data, strict=True):
            yield from _list_missing_keys(each, its_data)
    elif isinstance(value, Finding):
        yield from {"code", "level", "what", "remedy", "node"} - data.keys()
    elif is_dataclass(value):
        for name in (each.name for each in fields(value)):
            yield from _list_missing_keys(getattr(value, name), data[name]) if name in data else (name,)
