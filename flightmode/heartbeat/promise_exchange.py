"""The peer lease on the wire: a question, and its answer, signed as heartbeats are (S6)."""

import math
import secrets
from collections import OrderedDict
from dataclasses import asdict, dataclass
from typing import Any, Final

from flightmode.heartbeat.datagram import ReplayGuard, sign_message, verify_message
from flightmode.heartbeat.port import PeerLeases
from flightmode.model.cluster.lease import PeerLease

_QUESTIONS: Final = 64
_ASK: Final = "lease question"
_ANSWER: Final = "lease answer"


@dataclass(frozen=True, slots=True)
class PromiseRequest:
    """`node` leads `term` and asks `to` not to claim."""

    node: str
    to: str
    started_s: float
    sequence: int
    term: int
    nonce: str
    """A random value, so that an answer to another question is never accepted for this one."""


@dataclass(frozen=True, slots=True)
class PromiseReply:
    """`node` promises not to claim for `for_s` from a moment after the question."""

    node: str
    nonce: str
    for_s: float


class PromiseExchange:
    """Both sides of the exchange, without a socket."""

    def __init__(self, me: str, key: bytes, gate: ReplayGuard, started_s: float) -> None:
        self._me = me
        self._key = key
        self._gate = gate
        self._started_s = started_s
        self._sequence = 0
        self._open: OrderedDict[str, tuple[str, int, float]] = OrderedDict()

    def due_requests(self, leases: PeerLeases, now_s: float) -> dict[str, bytes]:
        """Return the questions to send now, by recipient."""
        request = leases.promises_needed()
        if request is None:
            return {}
        term, nodes = request
        return {to: self._build_request(to, term, now_s) for to in nodes}

    def _build_request(self, to: str, term: int, now_s: float) -> bytes:
        self._sequence += 1
        nonce = secrets.token_hex(16)
        self._open[nonce] = (to, term, now_s)
        if len(self._open) > _QUESTIONS:
            self._open.popitem(last=False)
        question = PromiseRequest(self._me, to, self._started_s, self._sequence, term, nonce)
        return sign_message({"process": _ASK, **asdict(question)}, self._key)

    def handle_datagram(self, datagram: bytes, leases: PeerLeases) -> tuple[str, bytes] | None:
        """Process a lease message.  If it needs an answer, return the recipient and the answer."""
        said = verify_message(datagram, self._key)
        if said is None:
            return None
        match said.pop("process", None):
            case "lease question":
                return self._answer_request(said, leases)
            case "lease answer":
                self._handle_reply(said, leases)
        return None

    def _answer_request(self, said: dict[str, Any], leases: PeerLeases) -> tuple[str, bytes] | None:
        question = _parse_request(said)
        if question is None or question.to != self._me:
            return None
        # A replayed question must not hold us back from a claim.
        new = self._gate.accept_if_new(question.node, _ASK, question.started_s, question.sequence)
        for_s = leases.give_promise(question.node, question.term) if new else None
        if for_s is None:
            return None
        answer = PromiseReply(self._me, question.nonce, for_s)
        return question.node, sign_message({"process": _ANSWER, **asdict(answer)}, self._key)

    def _handle_reply(self, said: dict[str, Any], leases: PeerLeases) -> None:
        nonce, node, for_s = said.get("nonce"), said.get("node"), said.get("for_s")
        asked = self._open.get(nonce) if isinstance(nonce, str) else None
        if asked is None or asked[0] != node or not isinstance(for_s, (int, float)):
            return
        if not math.isfinite(for_s) or for_s <= 0:
            return
        del self._open[str(nonce)]
        to, term, sent_s = asked
        leases.accept_promise(PeerLease(to, term, sent_s, float(for_s)))


def _parse_request(said: dict[str, Any]) -> PromiseRequest | None:
    kinds = {"node": str, "to": str, "sequence": int, "term": int, "nonce": str}
    if any(type(said.get(name)) is not kind for name, kind in kinds.items()):
        return None
    started_s = said.get("started_s")
    if type(started_s) is not float or not math.isfinite(started_s):
        return None
    fields = {name: said[name] for name in kinds}
    return PromiseRequest(started_s=started_s, **fields)
