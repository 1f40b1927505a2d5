"""Acknowledging an alert without a messenger's button: by a link, and while etcd is down."""

from pathlib import Path

import pytest

from flightmode.alerts.rules.acks import AckLink, sign_link
from flightmode.alerts.rules.book import AlertBook, apply_signals, record_acknowledgement
from flightmode.alerts.rules.offline import OfflineBook
from flightmode.alerts.rules.signals import AlertLevel, AlertSignal
from flightmode.api.server.auth import AccessControl
from flightmode.api.state.offline_alert_files import StewardFiles
from flightmode.errors import StoreUnknown
from flightmode.store import codec, keys
from flightmode.store.alert_requests import (
    ALERTS_DUTY,
    BOOK_COPY_FILE,
    OFFLINE_ACK_FILE,
    SENDER_ALIVE_FILE,
    Acknowledgement,
)
from flightmode.store.port import Put, StoreSnapshot
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import NODE_SECRET, TOKEN, Face
from tests.unit.api.apps import make_app
from tests.unit.api.routes.ack_page_setup import ADDRESS, ALERT, BOOK, DOWN
from tests.unit.asgi import Reply, call
from tests.unit.views import WALL_S


class Etcd(MemoryStore):
    """A fake etcd whose reads raise StoreUnknown while `silent` is set."""

    silent = False

    async def read(self, prefix: str) -> StoreSnapshot:
        if self.silent:
            raise StoreUnknown("no answer")
        return await super().read(prefix)


class Node:
    """One node's API.  `room` is the directory that it shares with the steward."""

    def __init__(self, room: Path) -> None:
        self.room = room
        self.store = Etcd(MemoryCluster())
        access = AccessControl(
            TOKEN, frozenset(["operator"]), frozenset(["deputy.anna"]), people={"Jo": 0.0}, node_secret=NODE_SECRET
        )
        self.app = make_app(Face(), self.store, "main", access, None, StewardFiles(room))

    async def knows(self, book: AlertBook) -> None:
        put = Put(keys.duty_report("main", ALERTS_DUTY), codec.dump(book))
        await self.store.commit((), (put,))

    async def asks(self, method: str, path: str, body: object = None) -> Reply:
        certificate = "deputy.anna" if not path.startswith("/ack") else None
        if path == "/alerts/copy":
            certificate = "operator"
        return await call(self.app, method, path, body, certificate=certificate)

    async def answer(self) -> Acknowledgement | None:
        """Return the acknowledgement that waits in etcd for the steward, or None."""
        key = keys.duty_request("main", ALERTS_DUTY)
        entry = (await self.store.read(key)).entries.get(key)
        return None if entry is None else codec.load(Acknowledgement, entry.value)


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


async def test_a_link_shows_the_alarm_and_its_button_acknowledges_it(node: Node) -> None:
    """Mail scanners open every link, so a GET alone must change nothing."""
    await node.knows(BOOK)
    page = await node.asks("GET", ADDRESS)
    assert (page.status, b"<button>" in page.body) == (200, True)
    assert b"Nothing &lt;b&gt; works." in page.body
    assert page.headers["referrer-policy"] == "no-referrer"
    assert await node.answer() is None
    assert (await node.asks("POST", ADDRESS)).status == 200
    answer = await node.answer()
    assert answer is not None
    assert (answer.alert, answer.by) == (ALERT.id, "Jo")


async def test_a_link_that_is_not_ours_shows_nothing(node: Node) -> None:
    await node.knows(BOOK)
    foreign = f"/acknowledge/{sign_link(TOKEN, AckLink(ALERT.acknowledgement_id, 'Jo', WALL_S + 60))}"
    for method in ("GET", "POST"):
        for address in (foreign, ADDRESS[:-3], "/acknowledge/x"):
            refused = await node.asks(method, address)
            assert (refused.status, b"works" in refused.body) == (404, False)
    assert await node.answer() is None


async def test_what_somebody_has_in_hand_or_is_over_needs_no_button(node: Node) -> None:
    await node.knows(record_acknowledgement(BOOK, ALERT.id, "Anna", WALL_S))
    page = await node.asks("GET", ADDRESS)
    assert (b"Anna is taking care" in page.body, b"<button>" in page.body) == (True, False)
    await node.knows(apply_signals(BOOK, [], WALL_S))
    assert b"This alarm is resolved." in (await node.asks("GET", ADDRESS)).body


async def test_two_that_are_acknowledged_in_one_breath_both_count(node: Node) -> None:
    disk = AlertSignal("FM664", "ams", AlertLevel.WARNING, "Nothing.", "85 % are used", "df")
    await node.knows(apply_signals(BOOK, [DOWN, disk], WALL_S))
    for alert in ("A1", "A2"):
        done = await node.asks("POST", "/alerts/acknowledge", {"alert": alert})
        assert done.status == 202
    answer = await node.answer()
    assert answer is not None
    assert [each.alert for each in (*answer.earlier, answer)] == ["A1", "A2"]


async def test_the_others_learn_whether_its_steward_could_speak(node: Node) -> None:
    assert (await node.asks("GET", "/health")).json["speaks"] is False
    (node.room / SENDER_ALIVE_FILE).touch()
    assert (await Node(node.room).asks("GET", "/health")).json["speaks"] is True


async def test_without_etcd_the_steward_beside_it_is_asked_and_told(node: Node) -> None:
    """Both database hosts are down.  The witness sends the alarm, and a person acknowledges it."""
    node.store.silent = True
    assert (await node.asks("GET", "/alerts")).status == 503
    (node.room / BOOK_COPY_FILE).write_bytes(codec.dump(BOOK))
    found = (await node.asks("GET", "/alerts")).json
    (told,) = found["alerts"]
    assert told["id"] == ALERT.id
    assert (found["flight"], found["flight_known"]) == (None, False)
    copy = codec.from_data(OfflineBook, (await node.asks("GET", "/alerts/copy")).json)
    assert (copy.node, copy.book) == ("ams", BOOK)
    done = await node.asks("POST", "/alerts/acknowledge", {"alert": "A1"})
    assert done.status == 202, done.body
    left = codec.load(Acknowledgement, (node.room / OFFLINE_ACK_FILE).read_bytes())
    assert (left.alert, left.by) == ("A1", "deputy.anna")


async def test_an_answer_counts_though_the_clock_of_its_node_is_behind(tmp_path: Path) -> None:
    """Otherwise the alarm would continue, although the page has confirmed the acknowledgement."""
    ahead = apply_signals(AlertBook(), [DOWN], WALL_S + 180)
    question = ahead.alerts[0].acknowledgement_id
    link = f"/acknowledge/{sign_link(NODE_SECRET, AckLink(question, 'Jo', WALL_S + 600))}"
    for method, path, body in (
        ("POST", "/alerts/acknowledge", {"alert": "A1"}),
        ("POST", link, None),
    ):
        node = Node(tmp_path)
        await node.knows(ahead)
        assert (await node.asks(method, path, body)).status in (200, 202)
        answer = await node.answer()
        assert answer is not None
        assert answer.wall_s >= ahead.alerts[0].began_wall_s


@pytest.mark.parametrize("people", [{}, {"Jo": WALL_S - 3600}], ids=["removed", "added again"])
async def test_the_link_of_a_removed_person_is_void(node: Node, people: dict[str, float]) -> None:
    await node.knows(BOOK)
    app = make_app(
        Face(), node.store, "main", AccessControl(TOKEN, frozenset(), people=people, node_secret=NODE_SECRET)
    )
    assert [(await call(app, each, ADDRESS)).status for each in ("GET", "POST")] == [404, 404]
    assert await node.answer() is None
