"""`/deeds`: nobody's requests erase another record, and acknowledgements are in it."""

from dataclasses import replace

import pytest

from flightmode.alerts.rules.acks import list_ack_audit_entries
from flightmode.alerts.rules.book import record_acknowledgement
from flightmode.api.server.auth import AccessControl
from flightmode.model.cluster.audit_log import KEPT, AuditEntry, AuditLogRecord
from flightmode.store import keys
from flightmode.store.alert_requests import ALERTS_DUTY
from flightmode.store.audit_log import append_audit_entries
from flightmode.store.codec import dump
from flightmode.store.port import Delete, Put, StoreSnapshot
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import NAMES, NODE_SECRET, TOKEN
from tests.unit.api.apps import make_app
from tests.unit.api.deputy_pauses_setup import Node
from tests.unit.api.routes.ack_page_setup import ADDRESS, BOOK
from tests.unit.asgi import call
from tests.unit.views import WALL_S


async def told(node: Node) -> list[tuple[str, str]]:
    node.face.now += 1
    reply = await call(node.app, "GET", "/deeds", certificate="operator")
    return [(each["who"], each["what"]) for each in reply.json]


@pytest.mark.slow
async def test_two_hundred_requests_erase_no_other_record_and_no_pause() -> None:
    node = Node()
    await call(node.app, "POST", "/resume", certificate="operator")
    await node.pauses("deputy.anna")
    for _ in range(201):
        await node.store.commit((), (Delete(keys.request("main", "resume")),))
        node.face.passed_s += 1
        assert (await call(node.app, "POST", "/resume", certificate="deputy.anna")).status == 202
    first = [("operator", "resume"), ("deputy.anna", "pause")]
    assert await told(node) == first + [("deputy.anna", "resume")] * KEPT
    assert (await node.pauses("deputy.anna")).status == 403


def test_the_token_has_one_share_from_however_many_addresses() -> None:
    many = [AuditEntry(f"token from 10.0.0.{each}", "resume", each) for each in range(KEPT + 5)]
    assert AuditLogRecord().add_missing_entries(many).deeds == tuple(many[5:])


async def test_a_released_record_opens_and_a_removed_deputy_s_pause_still_counts() -> None:
    node = Node()
    old = b'{"deeds":[{"who":"deputy.gone","what":"pause","wall_s":%d}]}' % (WALL_S - 60)
    await node.store.commit((), (Put(keys.audit_log("main"), old),))
    assert await told(node) == [("deputy.gone", "pause")]
    assert (await node.pauses("deputy.anna")).status == 403


class Overtaken(MemoryStore):
    """A store in which somebody else writes to the log after each read of it."""

    async def read(self, prefix: str) -> StoreSnapshot:
        taken = await super().read(prefix)
        if prefix == keys.audit_log("main"):
            await self.commit((), (Put(prefix, dump(AuditLogRecord())),))
        return taken


async def test_a_deputy_s_pause_that_can_t_be_recorded_does_not_happen() -> None:
    node, store = Node(), Overtaken(MemoryCluster())
    app = make_app(node.face, store, "main", AccessControl(TOKEN, NAMES, frozenset(["deputy.anna"])))
    for who, status in (("deputy.anna", 409), ("operator", 202)):
        assert (await call(app, "POST", "/pause", {"for_s": 60}, certificate=who)).status == status


async def test_acknowledgements_are_recorded_once_however_they_were_made() -> None:
    node = Node()
    access = AccessControl(TOKEN, NAMES, frozenset(["deputy.anna"]), people={"Jo": 0.0}, node_secret=NODE_SECRET)
    node.app = make_app(node.face, node.store, "main", access)
    (alert,) = BOOK.alerts
    book = replace(BOOK, alerts=(alert, replace(alert, id="A2")))
    await node.store.commit((), (Put(keys.duty_report("main", ALERTS_DUTY), dump(book)),))
    await call(node.app, "POST", "/alerts/acknowledge", {"alert": "A1"}, certificate="deputy.anna")
    await call(node.app, "POST", ADDRESS)
    direct = [("deputy.anna", "acknowledge A1 (FM652)"), ("Jo", "acknowledge A1 (FM652)")]
    assert await told(node) == direct
    # The steward applies the first one, and hears a phone's button.
    seen = record_acknowledgement(record_acknowledgement(book, "A1", "deputy.anna", WALL_S), "A2", "Bo", WALL_S + 1)
    await node.store.commit((), (Put(keys.duty_report("main", ALERTS_DUTY), dump(seen)),))
    assert await told(node) == [*direct, ("Bo", "acknowledge A2 (FM652)")]
    # It copies them before the book forgets them.
    await append_audit_entries(node.store, "main", list_ack_audit_entries(seen))
    await node.store.commit((), (Put(keys.duty_report("main", ALERTS_DUTY), dump(book)),))
    assert await told(node) == [*direct, ("Bo", "acknowledge A2 (FM652)")]
