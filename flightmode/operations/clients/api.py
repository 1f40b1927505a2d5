"""The client for the nodes' APIs, as an operator uses it."""

import asyncio
import json
import ssl
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Self

from flightmode.errors import FlightmodeError, NodeUnreachable, WrongAnswer, error_from_code
from flightmode.model.node_contact import NodeContact
from flightmode.operations.clients.https import HttpsConnection, RequestNotSent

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
            if failure_told.code != "FM510":
                raise failure_told
            failures.append(failure_told)
        raise self._unreachable_error(failures)

    async def post_to(self, node: str, path: str, body: object) -> NodeResponse:
        """Send a request to one node.  Raises NodeUnreachable, or the error that it returned."""
        answer = await self._send_request("POST", node, path, body)
        if answer.status != 202:
            raise error_from_response(answer)
        return answer

    async def _send_request(self, method: str, node: str, path: str, body: object) -> NodeResponse:
        url = self._nodes[node].url + path
        sent = b"" if body is None else json.dumps(body).encode()
        try:
            async with self._turns[node], asyncio.timeout(_ANSWER_S):
                status, answer = await self._lines[node].request(method, path, sent, connect_s=_CONNECT_S)
            return NodeResponse(node, status, json.loads(answer))
        except TimeoutError as failure:
            text = f"{node} does not answer at {url} within {_ANSWER_S:g} s"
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
