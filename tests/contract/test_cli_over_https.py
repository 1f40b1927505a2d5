"""The commands against real APIs over TLS, with fake agents behind them.

The servers run in a thread with a loop of its own, since a command has its own loop too.
"""

import asyncio
import io
import re
import socket
from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest

from bench.harness.ports import free_port
from flightmode.api.state.agent_state_interface import DecisionSummary, summarize_decision
from flightmode.errors import RequestRefused
from flightmode.model.cluster.cluster_state import (
    ClusterPause,
    ClusterState,
    CommitMode,
    RequestKind,
)
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.cluster.failover_readiness_results import EtcdMemberHealth, ReadinessSurvey
from flightmode.model.postgres.logical_slots import ConsumersReport, LogicalSlot
from flightmode.model.wal.lsn import Lsn
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.switchover import require_slots_on_standby
from flightmode.pki import CertificateAuthority
from flightmode.store import codec, keys
from flightmode.store.port import Put
from tests.contract.cli_over_https_setup import ALONE, NODES, Nodes, Shell, let_be_off, nodes, shell
from tests.unit.views import NOW_S, READY, STATE, WALL_S, member, seen, store, view

__all__ = ["nodes", "shell"]


# ------------------------------------------------------------------------- status


def test_status_shows_the_cluster_at_a_glance(shell: Shell) -> None:
    ran = shell("status")
    words = " ".join(ran.out.split())
    assert ran.status == 0
    assert words.startswith("ams is primary, and the cluster can survive any single failure")
    assert "term 4 since" in words
    for name in NODES:
        assert name in words


@pytest.mark.slow
def test_status_for_programs_is_what_the_api_says(shell: Shell) -> None:
    status = shell("status", "--json").json
    assert (status["writes"], status["state"]["term"]) == ("ams", 4)


@pytest.mark.slow
def test_status_prefers_the_leaders_words_to_those_of_others(shell: Shell) -> None:
    assert shell("status", "--json").json["node"] == "ams"


@pytest.mark.slow
def test_status_prefers_a_node_that_reaches_the_store(shell: Shell, nodes: Nodes) -> None:
    nodes.faces["ams"].view = view("ams", store=store(reachable=False))
    assert shell("status", "--json").json["node"] != "ams"


@pytest.mark.slow
def test_status_prefers_who_knows_a_newer_term(shell: Shell, nodes: Nodes) -> None:
    newer = store(state=replace(STATE, term=5, leader="fra"))
    nodes.faces["wit"].view = view("wit", store=newer)
    assert shell("status", "--json").json["node"] == "wit"


@pytest.mark.slow
def test_status_of_one_node_asks_that_one(shell: Shell) -> None:
    assert shell("status", "--json", "--node", "wit").json["node"] == "wit"
    assert shell("status", "--json", "--node", "nobody").error["code"] == "FM522"


@pytest.mark.slow
def test_status_of_a_cluster_that_takes_no_writes_is_not_0(shell: Shell, nodes: Nodes) -> None:
    nodes.see(state=None)
    ran = shell("status")
    assert (ran.status, "no cluster yet" in ran.out) == (1, True)


@pytest.mark.slow
def test_a_strict_status_is_content_with_a_whole_cluster_only(shell: Shell, nodes: Nodes) -> None:
    assert shell("status", "--strict").status == 0
    troubled = {
        "a problem": store(seen(member("ams")), seen(member("fra", problem="FM606: other data"))),
        "a warning": store(seen(member("ams", warnings=("disk",))), seen(member("fra"))),
        "a restart": store(seen(member("ams", pending_restart=("port",))), seen(member("fra"))),
        "silence": store(seen(member("ams")), seen(member("fra"), 30)),
        "alone": store(state=replace(STATE, mode=CommitMode.SOLO, sync=())),
        "a pause": store(state=replace(STATE, pause=ClusterPause(WALL_S + 60, "ada"))),
        "no etcd": store(reachable=False),
    }
    for what, about in troubled.items():
        for name in NODES:
            nodes.faces[name].view = view(name, store=about)
        assert shell("status", "--strict").status == 1, what
    nodes.see(state=STATE)
    assert shell("status", "--strict", "--json").status == 0


@pytest.mark.slow
def test_a_cluster_without_backups_is_green_only_if_its_file_wants_none(shell: Shell, nodes: Nodes) -> None:
    assert shell("status", "--strict").status == 0
    nodes.toml.write_text(nodes.toml.read_text().replace("[backup]\nrequired = false\n", ""))
    strict = shell("status", "--strict", "--json")
    assert (strict.status, strict.json["green"]) == (1, False)
    (finding,) = strict.json["findings"]
    assert finding["code"] == "FM965"
    assert shell("status").status == 0
    (line,) = (check for check in shell("preflight", "--json").json["checks"] if check["code"] == "FM965")
    assert (line["go"], line["evidence"]) == (False, finding["what"])


@pytest.mark.slow
def test_status_survives_nodes_that_do_not_answer(shell: Shell, nodes: Nodes) -> None:
    let_be_off(nodes, "fra", free_port())
    assert shell("status", "--json").json["writes"] == "ams"
    ran = shell("status", "--json", "--node", "fra")
    assert (ran.status, ran.error["code"], ran.error["retry"]) == (69, "FM520", True)


@pytest.mark.slow
def test_status_shows_what_is_wrong(shell: Shell, nodes: Nodes) -> None:
    sick = member("fra", problem="FM608: a rewind was begun", warnings=("disk",))
    about = (seen(member("ams", pending_restart=("max_connections",))), seen(sick, 30))
    for name in NODES:
        nodes.faces[name].view = view(name, store=store(*about))
    words = " ".join(shell("status").out.split())
    assert "fra last reported: a rewind was begun FM608 next: flightmode why" in words
    assert "ams: waiting for a restart: max_connections" in words
    assert "30 s ago" in words


def left_by_its_leader(nodes: Nodes, state: ClusterState, **changes: object) -> None:
    """Pretend that ams lost power an hour ago, and that no node has taken over."""
    about = store(seen(member("ams"), 3600), seen(member("fra", streaming=False)), state=state)
    server = replace(view("fra").server, receiver=None, following=None)
    for name in ("fra", "wit"):
        own: dict[str, object] = {"server": server} if name == "fra" else {}
        own["survey"] = ReadinessSurvey(READY, NOW_S, EtcdMemberHealth(NOW_S, ("fra", "wit"), ()))
        nodes.faces[name].view = view(name, store=replace(about, **changes), **own)  # type: ignore[arg-type]
    nodes.faces["ams"].view = None


EFFECTS = (
    "Meanwhile fra does not follow ams: its PostgreSQL receives no changes (FM656). Also silent there: agent (FM669)"
)
PAUSED = replace(STATE, pause=ClusterPause(WALL_S + 60, "ada"))


@pytest.mark.slow
def test_status_says_that_nothing_is_heard_of_a_primary_that_was_alone(shell: Shell, nodes: Nodes) -> None:
    left_by_its_leader(nodes, ALONE)
    ran = shell("status")
    words = " ".join(ran.out.split())
    assert (ran.status, "is primary" in words) == (1, False)
    assert "the primary ams, which had no synchronous standby, is silent: it is down or cut off" in words
    assert "none has every commit. Try to bring ams back first" in words
    assert f"the newest may be lost. {EFFECTS} FM653 next: flightmode failover --accept-data-loss" in words
    assert shell("status", "--json").status == 1


@pytest.mark.slow
def test_status_says_that_nobody_takes_over_in_a_pause(shell: Shell, nodes: Nodes) -> None:
    left_by_its_leader(nodes, PAUSED)
    ran = shell("status")
    words = " ".join(ran.out.split())
    assert (ran.status, "can survive any single failure" in words) == (1, False)
    assert "the primary ams is silent: it is down or cut off" in words
    assert "fra has every commit and takes over when the pause ends" in words
    assert f"to fail over now. {EFFECTS} FM653 next: flightmode failover --help" in words


@pytest.mark.slow
def test_status_says_what_a_cluster_without_etcd_waits_for(shell: Shell, nodes: Nodes) -> None:
    left_by_its_leader(nodes, STATE, reachable=False)
    ran = shell("status")
    words = " ".join(ran.out.split())
    assert (ran.status, "the primary ams and wit are silent" in words) == (1, True)
    assert "Start the machines" in words
    assert "No standby can take over until etcd answers" in words


@pytest.mark.slow
def test_a_primary_that_is_streamed_from_is_one_also_while_its_agent_is_away(shell: Shell, nodes: Nodes) -> None:
    """This happens during a pause for maintenance of the agents."""
    nodes.see(state=PAUSED, members=(seen(member("ams"), 3600), seen(member("fra"))))
    nodes.faces["ams"].view = None
    ran = shell("status")
    assert (ran.status, "ams is primary" in ran.out) == (0, True)


# ------------------------------------------------------------------------- a host that is off


@pytest.fixture
def deaf(silent_ports: set[int]) -> Iterator[int]:
    """Yield a port that is as silent as a host without power: every connection attempt waits."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full:
        port: int = full.getsockname()[1]
        silent_ports.add(port)
        with socket.create_connection(("127.0.0.1", port)):
            with pytest.raises(TimeoutError):
                socket.create_connection(("127.0.0.1", port), timeout=0.2)
            yield port


@pytest.mark.parametrize("words", [("failover", "--accept-data-loss", "--yes"), ("pause", "--for", "15m"), ("reload",)])
@pytest.mark.slow
def test_what_is_asked_for_goes_past_a_first_node_whose_host_is_off(
    shell: Shell, nodes: Nodes, deaf: int, words: tuple[str, ...]
) -> None:
    left_by_its_leader(nodes, ALONE)
    let_be_off(nodes, "ams", deaf)
    ran = shell(*words, "--wait", "0")
    assert ran.status == 0, ran
    assert "requested (" in ran.out


@pytest.mark.slow
def test_where_nobody_answers_the_hint_leads_to_the_machine(shell: Shell, deaf: int) -> None:
    let_be_off(shell.nodes, "fra", deaf)
    ran = shell("status", "--node", "fra", "--json")
    assert (ran.status, ran.error["code"]) == (69, "FM520")
    assert ran.error["hint"] == "ssh root@127.0.0.1 systemctl status flightmode-agent"


# ------------------------------------------------------------------------- switchover


def test_a_switchover_is_asked_for_and_waited_for(shell: Shell, nodes: Nodes) -> None:
    nodes.answers[RequestKind.SWITCHOVER] = (True, "fra leads term 5")
    ran = shell("switchover", "--to", "fra")
    assert (ran.status, ran.out) == (0, "fra leads term 5\n")
    assert ": primary of term 4" in ran.err
    assert (nodes.asked[0].node, nodes.asked[0].asked_by) == ("fra", "operator")


@pytest.mark.slow
def test_a_switchover_to_whoever_is_in_sync(shell: Shell, nodes: Nodes) -> None:
    nodes.answers[RequestKind.SWITCHOVER] = (True, "fra leads term 5")
    ran = shell("switchover", "--json")
    assert (ran.status, ran.json["ok"], ran.err) == (0, True, "")
    assert nodes.asked[0].node is None


def report_slots(nodes: Nodes, on_standby: int) -> None:
    """The primary has the slots `dwh` and `feed`, and unlogged tables.  The standby has that many of the slots."""
    slots = tuple(LogicalSlot(name, "shop", "pgoutput", True, Lsn(1), Lsn(2), 700) for name in ("dwh", "feed"))
    ams = ConsumersReport("ams", WALL_S, STATE.term, slots, ("shop",))
    for report in (ams, ConsumersReport("fra", WALL_S, STATE.term, slots[:on_standby])):
        nodes.write(Put(keys.logical_slots("main", report.node), codec.dump(report)))
    nodes.answers[RequestKind.SWITCHOVER] = (True, "fra leads term 5")


def test_a_switchover_that_would_lose_a_slot_needs_yes(shell: Shell, nodes: Nodes) -> None:
    report_slots(nodes, on_standby=1)
    assert (shell("switchover").status, shell("switchover", "--json").error["code"]) == (1, "FM523")
    assert not nodes.asked
    ran = shell("switchover", "--yes")
    words = " ".join(ran.err.split())
    assert ran.status == 0
    assert "fra does not have the slot feed (database shop, pgoutput, connected)" in words
    assert "slot dwh" not in words


@pytest.mark.slow_but_first
@pytest.mark.parametrize("on_standby", [1, 2])
def test_a_planned_switchover_needs_every_slot_on_the_standby(nodes: Nodes, on_standby: int) -> None:
    report_slots(nodes, on_standby)
    cluster_dir = load_cluster_dir(nodes.toml)

    async def check() -> None:
        async with operator_client(cluster_dir, cluster_dir.find_operator_cert(None, None)) as cluster:
            await require_slots_on_standby(cluster, within_s=0.1)

    with nullcontext() if on_standby == 2 else pytest.raises(RequestRefused, match=r"(?s)slot feed.*switchover --yes"):
        asyncio.run(check())


@pytest.mark.slow
def test_a_switchover_only_names_unlogged_tables(shell: Shell, nodes: Nodes) -> None:
    report_slots(nodes, on_standby=2)
    ran = shell("switchover")
    assert ran.status == 0
    assert "Unlogged tables will be empty in shop." in ran.err


@pytest.mark.slow
def test_a_switchover_that_is_refused_says_why(shell: Shell, nodes: Nodes) -> None:
    nodes.answers[RequestKind.SWITCHOVER] = (False, "the cluster is paused")
    ran = shell("switchover", "--json")
    assert (ran.status, ran.error["code"]) == (1, "FM505")
    assert ran.error["message"] == "the cluster is paused"


@pytest.mark.slow
def test_a_switchover_that_takes_too_long_stays_asked_for(shell: Shell, nodes: Nodes) -> None:
    ran = shell("switchover", "--wait", "0.3", "--json")
    assert (ran.status, ran.error["code"]) == (75, "FM506")
    again = shell("switchover", "--wait", "0.3", "--json")
    assert (again.status, again.error["code"]) == (75, "FM503")


@pytest.mark.slow
def test_a_wish_may_only_be_left(shell: Shell, nodes: Nodes) -> None:
    ran = shell("switchover", "--wait", "0", "--json")
    assert (ran.status, ran.json["open"]) == (0, True)


@pytest.mark.slow
def test_a_switchover_to_the_witness_is_refused_by_the_node(shell: Shell) -> None:
    ran = shell("switchover", "--to", "wit", "--json")
    assert (ran.status, ran.error["code"]) == (64, "FM502")


@pytest.mark.slow
def test_without_a_certificate_of_the_cluster_nothing_is_done(shell: Shell, nodes: Nodes, tmp_path: Path) -> None:
    foreign = tmp_path / "foreign"
    CertificateAuthority.create("main").issue_client("eve").save(foreign, "client")
    ran = shell("switchover", "--tls", foreign, "--json")
    assert (ran.status, ran.error["code"]) == (69, "FM520")
    ran = shell("switchover", "--tls", tmp_path / "none", "--json")
    assert (ran.status, ran.error["code"]) == (66, "FM411")
    assert nodes.asked == []


@pytest.mark.slow
def test_where_nobody_answers_a_certificate_of_two_clusters_is_told(shell: Shell, nodes: Nodes) -> None:
    """The certificate is checked only then, because the check takes longer than a request."""
    own = nodes.directory / "operator"
    foreign = CertificateAuthority.create("other").issue_client("operator")
    foreign.save(nodes.directory / "foreign", "client")
    for name in ("client.crt", "client.key"):
        (own / name).write_bytes((nodes.directory / "foreign" / name).read_bytes())
    ran = shell("status", "--json")
    assert (ran.status, ran.error["code"]) == (78, "FM412")
    assert "files of two clusters are mixed" in ran.error["message"]


# ------------------------------------------------------------------------- the other verbs


@pytest.mark.slow
def test_a_pause_says_until_when(shell: Shell, nodes: Nodes) -> None:
    nodes.answers[RequestKind.PAUSE] = (True, "done as asked")
    ran = shell("pause", "--for", "15m")
    assert ran.status == 0
    assert re.fullmatch(r"no failover and no fencing until [\d: -]+\n", ran.out)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "kind", "node"),
    [
        (("resume",), RequestKind.RESUME, None),
        (("restart", "fra"), RequestKind.RESTART, "fra"),
        (("reload", "ams"), RequestKind.RELOAD, "ams"),
        (("reinit", "fra", "--yes"), RequestKind.REINIT, "fra"),
    ],
)
def test_a_verb_is_asked_for_and_its_end_told(
    shell: Shell, nodes: Nodes, words: tuple[str, ...], kind: RequestKind, node: str | None
) -> None:
    nodes.answers[kind] = (True, "done as asked")
    ran = shell(*words)
    assert (ran.status, ran.out) == (0, "done as asked\n")
    assert (nodes.asked[0].kind, nodes.asked[0].node) == (kind, node)
    if kind is RequestKind.PAUSE:
        assert nodes.asked[0].until_wall_s == WALL_S + 900


@pytest.mark.slow
def test_a_reload_of_everything_goes_to_every_database_node(shell: Shell, nodes: Nodes) -> None:
    nodes.answers[RequestKind.RELOAD] = (True, "reloaded")
    assert shell("reload").status == 0
    assert [request.node for request in nodes.asked] == ["ams", "fra"]


@pytest.mark.slow
def test_a_reload_of_everything_goes_past_a_node_that_does_not_answer(shell: Shell, nodes: Nodes) -> None:
    """The primary must get new access rules even while the standby is down."""
    ran = shell("reload", "--wait", "0.5", "--json")
    assert (ran.status, ran.error["code"]) == (75, "FM506")
    assert "the request to ams" in ran.error["message"]
    assert "the request to fra" in ran.error["message"]
    assert {request.node for request in nodes.asked} == {"ams", "fra"}


@pytest.mark.slow
def test_a_reinit_asks_first(shell: Shell, nodes: Nodes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    assert shell("reinit", "fra", "--json").status == 1
    assert nodes.asked == []


@pytest.mark.slow
def test_why_of_a_node_is_told_by_it(shell: Shell, nodes: Nodes) -> None:
    decision = Decision("following: claim", "ams is silent", (), DecisionMemory(), 1.0)
    nodes.faces["fra"].tales = (summarize_decision(WALL_S, decision),)
    assert shell("why", "--node", "fra", "--json").json[0]["rule"] == "following: claim"
    assert "ams is silent" in shell("why", "--node", "fra").out
    assert "nothing has been decided yet" in shell("why", "--node", "ams").out


@pytest.mark.slow
def test_why_tells_one_story_of_all_nodes(shell: Shell, nodes: Nodes) -> None:
    def tale(after_s: float, rule: str) -> DecisionSummary:
        return summarize_decision(WALL_S + after_s, Decision(rule, "so it is", (), DecisionMemory(), 1.0))

    nodes.faces["ams"].tales = (tale(0, "leading: renew"), tale(9, "following: rewind"))
    nodes.faces["fra"].tales = (tale(5, "following: claim"),)
    story = [(each["node"], each["rule"]) for each in shell("why", "--json").json]
    assert story == [
        ("ams", "leading: renew"),
        ("fra", "following: claim"),
        ("ams", "following: rewind"),
    ]
    assert "fra  following: claim" in shell("why", "--all").out
    last = shell("why", "--count", "1", "--json").json
    assert [each["rule"] for each in last] == ["following: rewind"]


@pytest.mark.slow
def test_why_says_whose_decisions_are_missing(shell: Shell, nodes: Nodes, deaf: int) -> None:
    decision = Decision("following: claim", "ams is silent", (), DecisionMemory(), 1.0)
    nodes.faces["fra"].tales = (summarize_decision(WALL_S, decision),)
    let_be_off(nodes, "ams", deaf)
    ran = shell("why")
    assert (ran.status, "ams is silent" in ran.out) == (0, True)
    assert "not included: ams does not answer" in " ".join(ran.err.split())
