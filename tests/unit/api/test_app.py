"""The API of one node: its responses, its access rules, and the requests it stores in etcd."""

from dataclasses import replace
from urllib.parse import quote

import pytest

from flightmode.alerts.rules.book import AlertBook, apply_signals
from flightmode.alerts.rules.signals import AlertLevel, AlertSignal
from flightmode.api.routes.record_operator_request import PATIENCE_S
from flightmode.api.server.auth import AccessControl
from flightmode.api.state.agent_state_interface import summarize_decision
from flightmode.model.backups.backup_archive import BackupRequest
from flightmode.model.cluster.action import Admit, Promote
from flightmode.model.cluster.cluster_state import (
    ClusterPause,
    ClusterRequest,
    LeaderChange,
    RequestKind,
    RequestOutcome,
)
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.postgres.postgres_state import PostgresRunState, PostgresView
from flightmode.model.wal.lsn import Lsn
from flightmode.store import codec, keys
from flightmode.store.alert_requests import Acknowledgement
from flightmode.store.port import Delete, Put
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import DECISION, NAMES, TOKEN, Api, Face
from tests.unit.api.apps import ENDPOINTS, make_app
from tests.unit.asgi import call
from tests.unit.views import NOW_S, STATE, WALL_S, member, seen, store, view

# ------------------------------------------------------------------------- health checks


@pytest.mark.parametrize(
    ("me", "path", "status"),
    [
        ("ams", "/primary", 200),
        ("fra", "/primary", 503),
        ("wit", "/primary", 503),
        ("ams", "/replica", 503),
        ("fra", "/replica", 200),
        ("wit", "/replica", 503),
        ("ams", "/health", 200),
        ("fra", "/health", 200),
        ("wit", "/health", 200),
    ],
)
async def test_a_healthy_cluster_answers_load_balancers(me: str, path: str, status: int) -> None:
    reply = await Api(Face(view(me))).get(path)
    assert reply.status == status
    assert reply.json["ok"] is (status == 200)
    assert reply.json["node"] == me


async def test_the_primary_says_its_term() -> None:
    assert (await Api().get("/primary")).json["term"] == 4


async def test_a_permission_that_has_ended_since_the_last_look_has_ended() -> None:
    short = view(fence=replace(view().fence, deadline_s=NOW_S + 0.1))
    assert (await Api(Face(short)).get("/primary")).status == 503


@pytest.mark.parametrize("path", ["/primary", "/replica", "/health"])
async def test_an_agent_that_stands_still_is_not_believed(path: str) -> None:
    reply = await Api(Face(now=NOW_S + 3.5)).get(path)
    assert reply.status == 503
    assert reply.json["error"]["code"] == "FM510"


@pytest.mark.parametrize("path", ["/primary", "/replica", "/health", "/status"])
async def test_an_agent_that_has_not_looked_yet_says_so(path: str) -> None:
    reply = await Api(Face(view=None)).get(path)
    assert (reply.status, reply.json["error"]["code"]) == (503, "FM510")


@pytest.mark.parametrize(("limit", "status"), [("999", 503), ("1000", 200)])
async def test_a_replica_is_only_near_enough_within_the_limit(limit: str, status: int) -> None:
    reply = await Api(Face(view("fra"))).get("/replica", f"lag={limit}")
    assert (reply.status, reply.json["lag_bytes"]) == (status, 1000)


@pytest.mark.parametrize("limit", ["x", "-1", "1.5", "", "9" * 30, "٣"])
async def test_a_limit_that_is_no_number_is_refused(limit: str) -> None:
    reply = await Api(Face(view("fra"))).get("/replica", f"lag={quote(limit)}")
    assert (reply.status, reply.json["error"]["code"]) == (400, "FM502")


async def test_a_sick_node_says_why() -> None:
    down = await Api(Face(view(server=PostgresView(PostgresRunState.STOPPED)))).get("/health")
    assert (down.status, down.json["reason"]) == (503, "ams leads, but its PostgreSQL is stopped")


async def test_a_load_balancer_may_ask_with_head() -> None:
    assert (await call(Api().app, "HEAD", "/primary")).status == 200


# ------------------------------------------------------------------------- status


async def test_status_shows_the_whole_cluster() -> None:
    status = (await Api(Face(view("wit"))).get("/status")).json
    assert status["node"] == "wit"
    assert status["state"]["leader"] == status["writes"] == "ams"
    assert status["reads"] == ["fra"]
    roles = {each["name"]: each["role"] for each in status["nodes"]}
    assert roles == {"ams": "leader", "fra": "standby", "wit": "witness"}
    assert [each["name"] for each in status["nodes"] if each["sync"]] == ["fra"]
    assert status["why"] == "primary of term 4"
    assert status["age_s"] == 0.2


async def test_status_knows_what_was_never_said() -> None:
    status = (await Api(Face(view(store=store(seen(member("ams")))))).get("/status")).json
    fra = status["nodes"][1]
    assert (fra["role"], fra["run"], fra["heard"]) == ("unknown", None, False)


async def test_status_counts_the_silence_of_a_node() -> None:
    quiet = store(seen(member("ams")), seen(member("fra"), 9.8))
    fra = (await Api(Face(view(store=quiet))).get("/status")).json["nodes"][1]
    assert (fra["silent_s"], fra["heard"]) == (10.0, False)


async def test_status_does_not_invent_how_long_a_node_was_silent_before_it_looked() -> None:
    old = store(replace(seen(member("fra")), changed_s=-1e9))
    fra = (await Api(Face(view(store=old))).get("/status")).json["nodes"][1]
    assert (fra["silent_s"], fra["heard"]) == (None, False)


async def test_status_shows_how_far_a_standby_is_behind() -> None:
    behind = member("fra", position=Lsn(int(member("ams").position) - 4096))
    about = store(seen(member("ams")), seen(behind))
    nodes = (await Api(Face(view(store=about))).get("/status")).json["nodes"]
    assert [each["lag_bytes"] for each in nodes] == [None, 4096, None]


async def test_status_shows_a_cluster_that_is_not_there_yet() -> None:
    status = (await Api(Face(view(store=store(state=None)))).get("/status")).json
    assert (status["state"], status["writes"]) == (None, None)


async def test_status_is_answered_although_the_loop_stands_still() -> None:
    assert (await Api(Face(now=NOW_S + 60)).get("/status")).json["age_s"] == 60.0


# ------------------------------------------------------------------------- why and history


async def test_why_tells_the_last_decisions_in_words() -> None:
    decision = Decision("r", "because", (Promote(5), Admit(5)), DecisionMemory(), 1, "FM603: slow")
    face = Face(
        tales=(
            summarize_decision(WALL_S, DECISION),
            summarize_decision(WALL_S, decision, ("FM200: no",)),
        )
    )
    (last,) = (await Api(face).get("/why", "count=1")).json
    assert last["why"] == "because"
    assert last["did"] == [
        "promote PostgreSQL to the primary of term 5: FAILED: FM200: no",
        "accept clients",
    ]
    assert last["failed"] == last["did"][:1]
    assert last["notable"] == [["promote PostgreSQL to the primary of term 5", True], ["accept clients", False]]


async def test_history_is_in_the_order_of_terms() -> None:
    api = Api()
    for term in (9, 10, 11):
        entry = LeaderChange(term, "ams", "fra", "a reason", WALL_S, Lsn(77))
        put = Put(keys.term_history("main", term), codec.dump(entry))
        await api.store.commit((), (put,))
    reply = await api.get("/history", "count=2")
    assert [each["term"] for each in reply.json] == [10, 11]


@pytest.mark.parametrize("path", ["/history", "/requests/abc"])
async def test_a_silent_store_is_an_error_that_may_pass(path: str) -> None:
    api = Api()
    await api.store.close()
    reply = await api.get(path)
    assert (reply.status, reply.json["error"]["retry"]) == (503, True)


# ------------------------------------------------------------------------- access


POSTS = [each.path for each in ENDPOINTS if each.is_mutating]
OF_STEWARDS = {
    "/sites",
    "/causes",
    "/first-aid",
    "/first-aid/report",
    "/queries/stop",
    "/backups",
    "/backups/rehearsal",
    "/alerts/acknowledge",
    "/alerts/test",
    "/fly",
    "/land",
    *("/entry/drain", "/entry/undrain", "/entry/maintenance", "/entry/trial"),
    *("/drills", "/drills/abort", "/drills/disaster", "/drills/hold", "/record/deploys"),
    *("/releases/orders", "/releases/archives/{digest}"),
}
READS = [each.path for each in ENDPOINTS if each.reads]
"""The endpoints that only read, although they are POSTs as in etcd's gateway."""
BODIES: dict[str, object] = {
    "/failover": {"to": "fra", "accept_data_loss": True},
    "/pause": {"for_s": 60},
    "/restart": {"node": "fra"},
    "/reload": {"node": "fra"},
    "/reinit": {"node": "fra"},
    "/major-upgrade": {"major": 18, "within_s": 25},
}


@pytest.mark.parametrize("path", POSTS)
async def test_who_shows_nothing_changes_nothing(path: str) -> None:
    api = Api()
    reply = await call(api.app, "POST", path, BODIES.get(path))
    assert (reply.status, reply.json["error"]["code"]) == (403, "FM501")
    assert await api.requests() == []


@pytest.mark.parametrize("path", POSTS)
async def test_an_application_s_certificate_changes_nothing(path: str) -> None:
    api = Api()
    reply = await call(api.app, "POST", path, BODIES.get(path), certificate="web")
    assert (reply.status, reply.json["error"]["code"]) == (403, "FM501")
    assert "the certificate presented belongs to web" in reply.json["error"]["message"]
    assert await api.requests() == []


@pytest.mark.parametrize(
    "header", ["", "Bearer", "Bearer ", "Bearer wrong", f"Basic {TOKEN}", TOKEN, f"Bearer {TOKEN}x"]
)
async def test_a_wrong_token_changes_nothing(header: str) -> None:
    api = Api()
    reply = await call(api.app, "POST", "/resume", headers={"Authorization": header})
    assert reply.status == 403


async def test_the_token_is_enough_and_is_not_repeated() -> None:
    api = Api()
    headers = {"Authorization": f"Bearer {TOKEN}"}
    reply = await call(api.app, "POST", "/resume", headers=headers)
    assert reply.status == 202
    ((_, request),) = await api.requests()
    assert request.asked_by == "token from 10.0.0.9"


async def test_without_a_token_in_the_secrets_none_is_right() -> None:
    app = make_app(Face(), MemoryStore(MemoryCluster()), "main", AccessControl(None, NAMES))
    reply = await call(app, "POST", "/resume", headers={"Authorization": "Bearer None"})
    assert reply.status == 403


async def test_no_header_can_pretend_to_a_certificate() -> None:
    headers = {"X-Client-Cert-Name": "operator", "client_cert_name": "operator"}
    assert (await call(Api().app, "POST", "/resume", headers=headers)).status == 403


# ------------------------------------------------------------------------- verbs


async def test_a_backup_is_asked_of_the_steward_which_has_not_answered_yet() -> None:
    api = Api()
    assert (await api.post("/backups", {"full": "yes"})).status == 400
    reply = await api.post("/backups", {"full": True})
    assert reply.status == 202
    (entry,) = (await api.store.read(keys.steward_prefix("main"))).entries.values()
    wish = codec.load(BackupRequest, entry.value)
    assert (wish.id, wish.kind, wish.asked_by) == (reply.json["id"], "full", "operator")
    shown = (await call(api.app, "GET", "/backups")).json
    assert (shown["wish"], shown["newest_wall_s"], shown["backups"]) == (None, None, [])


@pytest.mark.parametrize("path", [each for each in POSTS if each not in OF_STEWARDS])
async def test_a_verb_is_written_down_for_the_node_it_concerns(path: str) -> None:
    api = Api()
    reply = await api.post(path, BODIES.get(path))
    assert reply.status == 202
    ((key, request),) = await api.requests()
    assert request.kind == path[1:]
    assert key == keys.request("main", request.kind, request.node)
    assert request.id == reply.json["id"]
    assert request.expires_wall_s == WALL_S + PATIENCE_S[request.kind]
    assert request.asked_by == "operator"
    assert reply.headers["location"] == f"/requests/{request.id}"


async def test_a_pause_says_until_when() -> None:
    api = Api()
    await api.post("/pause", {"for_s": 600})
    ((_, request),) = await api.requests()
    assert request.until_wall_s == WALL_S + 600


@pytest.mark.parametrize(
    ("path", "body", "sentence"),
    [
        ("/switchover", {"to": "wit"}, "'wit' is not a database node; choose from: ams, fra"),
        ("/switchover", {"to": 3}, "to: "),
        ("/switchover", {"too": "fra"}, "too: "),
        ("/switchover", b"{", "the body: "),
        ("/switchover", [], "the body: "),
        ("/failover", {"to": "fra"}, "may lose acknowledged commits"),
        ("/failover", {"to": "ams", "accept_data_loss": True}, "ams is already the leader"),
        ("/failover", {"accept_data_loss": True}, "to: "),
        ("/pause", {"for_s": 0}, "for_s: "),
        ("/pause", {"for_s": 86401}, "for_s: "),
        ("/pause", {}, "for_s: "),
        ("/restart", {"node": "nobody"}, "'nobody' is not a database node"),
        ("/reinit", {}, "node: "),
        ("/reload", b"x" * 70000, "too long"),
    ],
)
async def test_a_wrong_wish_is_refused_in_words(path: str, body: object, sentence: str) -> None:
    api = Api()
    reply = await api.post(path, body)
    assert (reply.status, reply.json["error"]["code"]) == (400, "FM502")
    assert sentence in reply.json["error"]["message"]
    assert await api.requests() == []


async def test_one_wish_of_a_kind_is_open_at_a_time() -> None:
    api = Api()
    await api.post("/switchover", {"to": "fra"})
    reply = await api.post("/switchover", {"to": "ams"})
    assert (reply.status, reply.json["error"]["code"]) == (409, "FM503")
    assert "a switchover of fra requested by operator" in reply.json["error"]["message"]
    assert len(await api.requests()) == 1


async def test_two_nodes_may_be_restarted_one_cannot_twice() -> None:
    api = Api()
    statuses = [(await api.post("/restart", {"node": n})).status for n in ("ams", "fra", "fra")]
    assert statuses == [202, 202, 409]


async def test_an_expired_wish_makes_way() -> None:
    api = Api()
    old = ClusterRequest("old", RequestKind.RESUME, None, "somebody", WALL_S - 1)
    await api.store.commit((), (Put(keys.request("main", "resume"), codec.dump(old)),))
    reply = await api.post("/resume")
    assert reply.status == 202
    assert [request.id for _, request in await api.requests()] == [reply.json["id"]]


async def test_how_a_wish_stands_can_be_asked() -> None:
    api = Api()
    wish = (await api.post("/restart", {"node": "fra"})).json["id"]
    assert (await api.get(f"/requests/{wish}")).json["open"] is True
    outcome = RequestOutcome(wish, RequestKind.RESTART, "fra", True, "restarted", WALL_S + 2)
    put = Put(keys.request_outcome("main", "restart", "fra"), codec.dump(outcome))
    await api.store.commit((), (put,))
    ended = (await api.get(f"/requests/{wish}")).json
    assert (ended["open"], ended["ok"], ended["why"]) == (False, True, "restarted")


async def test_a_wish_that_nobody_knows_is_not_found() -> None:
    reply = await Api().get("/requests/nothing")
    assert (reply.status, reply.json["error"]["code"]) == (404, "FM504")


# ------------------------------------------------------------------------- the rest


async def test_an_unknown_path_is_an_error_like_the_others() -> None:
    reply = await Api().get("/nothing")
    assert (reply.status, reply.json["error"]["code"]) == (404, "FM502")


async def test_a_wrong_method_names_the_right_ones() -> None:
    reply = await Api().get("/switchover")
    assert (reply.status, reply.headers["allow"]) == (405, "POST")


@pytest.mark.slow
async def test_the_description_names_every_endpoint_and_every_model_it_uses() -> None:
    document = (await Api().get("/openapi.json")).json
    described = {(m.upper(), path) for path, ms in document["paths"].items() for m in ms}
    assert described == {(each.method, each.path) for each in ENDPOINTS}
    schemas = document["components"]["schemas"]
    used = str(document).split("#/components/schemas/")[1:]
    assert {each.split("'")[0] for each in used} <= set(schemas)
    secured = {p for p, ms in document["paths"].items() if "security" in ms.get("post", {})}
    assert secured == {*POSTS, *READS, *(each.path for each in ENDPOINTS if each.hears or each.relays)}


async def test_the_page_lists_every_endpoint() -> None:
    page = (await Api().get("/")).body.decode()
    assert all(each.path in page for each in ENDPOINTS)


async def test_the_state_of_a_paused_cluster_is_plain_in_status() -> None:
    paused = store(state=replace(STATE, pause=ClusterPause(WALL_S + 60, "operator")))
    state = (await Api(Face(view(store=paused))).get("/status")).json["state"]
    assert (state["paused_by"], state["paused_until_wall_s"]) == ("operator", WALL_S + 60)


# ------------------------------------------------------------------------- cross-site requests

FORMS = ("text/plain", "application/x-www-form-urlencoded", "multipart/form-data; boundary=x")
OWN = {"Host": "10.0.0.1:8008", "Origin": "https://10.0.0.1:8008"}
JSON = {"Content-Type": "application/json; charset=utf-8", "Content-Length": "2"}


@pytest.mark.parametrize("path", POSTS)
@pytest.mark.parametrize("origin", ["https://example.com", "null", "http://10.0.0.1:8008"])
async def test_a_page_of_somebody_else_changes_nothing_with_the_operator_s_certificate(path: str, origin: str) -> None:
    api = Api()
    headers = {**OWN, **JSON, "Origin": origin}
    ask = call(api.app, "POST", path, BODIES.get(path), certificate="operator", headers=headers)
    assert (await ask).json["error"]["code"] == "FM501"
    assert await api.requests() == []


@pytest.mark.parametrize("kind", [*FORMS, "image/png"])
async def test_what_a_form_can_send_changes_nothing(kind: str) -> None:
    api = Api()
    headers = {"Content-Type": kind, "Content-Length": "2"}
    reply = await call(api.app, "POST", "/resume", certificate="operator", headers=headers)
    assert (reply.status, reply.json["error"]["code"]) == (400, "FM502")
    assert "application/json" in reply.json["error"]["message"]
    assert await api.requests() == []


@pytest.mark.parametrize(
    "headers",
    [
        JSON,
        {**OWN, **JSON},
        {"Content-Length": "2"},
        {"Content-Type": "application/octet-stream", "Content-Length": "0"},
        {},
    ],
    ids=str,
)
async def test_programs_go_on_asking(headers: dict[str, str]) -> None:
    reply = await call(Api().app, "POST", "/resume", {}, certificate="operator", headers=headers)
    assert reply.status == 202


async def test_with_the_token_any_content_type_will_do_for_no_browser_sends_one() -> None:
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": FORMS[1], "Content-Length": "2"}
    assert (await call(Api().app, "POST", "/resume", {}, headers=headers)).status == 202


# ------------------------------------------------------------------------- alerts and deputies


async def test_a_stranger_reads_neither_people_nor_missing_updates() -> None:
    api = Api()
    assert [(await api.get(each)).status for each in ("/alerts", "/readings")] == [403, 403]
    assert (await call(api.app, "GET", "/alerts", certificate="web")).status == 200


async def test_the_limits_say_how_long_the_api_has_been_running() -> None:
    api = Api()
    api.face.now += 400
    answer = await call(api.app, "GET", "/limits", certificate="operator")
    assert answer.json["running_s"] == pytest.approx(400)


async def test_only_an_alert_that_exists_can_be_acknowledged() -> None:
    api = Api()
    assert (await api.post("/alerts/acknowledge", {"alert": "A1"})).status == 404
    signal = AlertSignal("FM652", "", AlertLevel.ALARM, "Nothing can be saved.", "why", "flightmode why")
    book = apply_signals(AlertBook(), (signal,), WALL_S)
    await api.store.commit((), (Put(keys.duty_report("main", "alerts"), codec.dump(book)),))
    assert (await api.post("/alerts/acknowledge", {"alert": "fm652"})).json == {"id": "A1"}
    entry = (await api.store.read(keys.duty_request("main", "alerts"))).entries
    (wish,) = (codec.load(Acknowledgement, each.value) for each in entry.values())
    assert (wish.alert, wish.by) == ("A1", "operator")


async def test_a_flight_lasts_until_the_landing() -> None:
    api = Api()
    assert (await api.post("/land")).status == 404
    assert (await api.post("/fly", {"until_wall_s": WALL_S + 60})).status == 202
    flight = (await call(api.app, "GET", "/alerts", certificate="ams")).json["flight"]
    assert (flight["by"], flight["landed_wall_s"]) == ("operator", None)
    assert (await api.post("/land")).json["landed_wall_s"] == WALL_S
    assert (await api.post("/land")).status == 404


@pytest.mark.parametrize(
    ("path", "body", "status"),
    [
        ("/switchover", {}, 202),
        ("/pause", {"for_s": 3600}, 202),
        ("/pause", {"for_s": 3601}, 403),
        ("/resume", {}, 202),
        ("/restart", {"node": "fra"}, 202),
        ("/restart", {"node": "ams"}, 403),
        ("/failover", {"to": "fra", "accept_data_loss": True}, 403),
        ("/reinit", {"node": "fra"}, 403),
        ("/fly", {"until_wall_s": 1}, 403),
    ],
)
async def test_a_deputy_may_do_what_can_lose_nothing(path: str, body: object, status: int) -> None:
    api = Api()
    access = AccessControl(TOKEN, NAMES, frozenset(("deputy.anna",)))
    app = make_app(api.face, api.store, "main", access)
    reply = await call(app, "POST", path, body, certificate="deputy.anna")
    assert reply.status == status, reply.body
    assert [each.asked_by for _, each in await api.requests()] == ["deputy.anna"] * (status == 202)


async def test_a_deputy_s_restart_is_of_a_standby_also_when_it_is_read() -> None:
    api = Api()
    app = make_app(api.face, api.store, "main", AccessControl(TOKEN, NAMES, frozenset(("deputy.anna",))))
    for who in ("deputy.anna", "operator"):
        await call(app, "POST", "/restart", {"node": "fra"}, certificate=who)
        ((_, request),) = await api.requests()
        assert request.standby_only is (who != "operator")
        await api.store.commit((), (Delete(keys.request("main", request.kind, "fra")),))


async def test_a_deputy_is_refused_everything_else() -> None:
    """A new endpoint is closed to deputies unless it is explicitly opened to them."""
    api = Api()
    app = make_app(api.face, api.store, "main", AccessControl(TOKEN, NAMES, frozenset(("deputy.anna",))))
    may = {"/alerts/acknowledge", "/switchover", "/pause", "/resume", "/restart", "/first-aid", "/releases/orders"}
    for path in set(POSTS) - may:
        refused = await call(app, "POST", path, {}, certificate="deputy.anna")
        assert (refused.status, b"a deputy may not" in refused.body) == (403, True), path
    for path in may:
        assert (await call(app, "POST", path, {}, certificate="deputy.anna")).status != 403, path


async def test_what_people_asked_for_is_kept_under_their_names() -> None:
    api = Api()
    app = make_app(api.face, api.store, "main", AccessControl(TOKEN, NAMES, frozenset(("deputy.anna",))))
    await call(app, "POST", "/restart", {"node": "fra"}, certificate="deputy.anna")
    await call(app, "POST", "/failover", {"to": "fra"}, certificate="deputy.anna")
    await api.post("/pause", {"for_s": 60})
    assert (await api.get("/deeds")).status == 403
    deeds = (await call(app, "GET", "/deeds", certificate="deputy.anna")).json
    told = [(each["who"], each["what"]) for each in deeds]
    assert told == [("deputy.anna", "restart fra"), ("operator", "pause")]
