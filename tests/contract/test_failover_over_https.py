"""`flightmode failover` against real APIs over TLS, with fake agents behind them."""

import io
import json
from dataclasses import replace

import pytest

from flightmode.errors.base import ErrorCase, LossPreview
from flightmode.model.cluster.cluster_state import RequestKind
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.operations.failover import choose_best_candidate
from tests.contract.cli_over_https_setup import ALONE, Nodes, Shell, nodes, shell
from tests.unit.statuses import status_of
from tests.unit.views import NOW_S, member, seen, store, view

__all__ = ["nodes", "shell"]

SILENT = {"state_changed_s": NOW_S - 60}
ARGS = ("--accept-data-loss", "--json")


def gone(nodes: Nodes, **changes: object) -> None:
    """Pretend that the leader has been silent for a minute."""
    about = (seen(member("ams"), 60), seen(member("fra", streaming=False, **changes)))
    server = replace(view("fra").server, receiver=None, following=None)
    nodes.faces["fra"].view = view("fra", store=store(*about, **SILENT), server=server)
    nodes.faces["wit"].view = view("wit", store=store(*about, **SILENT))
    nodes.faces["ams"].view = None


def test_a_failover_needs_the_word(shell: Shell, nodes: Nodes) -> None:
    ran = shell("failover", "--json")
    assert (ran.status, ran.error["code"]) == (64, "FM502")
    assert "--accept-data-loss" in ran.error["message"]


def test_a_failover_is_refused_while_the_leader_lives(shell: Shell, nodes: Nodes) -> None:
    ran = shell("failover", *ARGS, "--yes")
    assert (ran.status, ran.error["code"]) == (1, "FM524")
    assert "switchover" in ran.error["message"]
    assert nodes.asked == []


@pytest.mark.slow
def test_a_failover_is_refused_while_a_standby_follows_a_leader_without_its_agent(shell: Shell, nodes: Nodes) -> None:
    """Its PostgreSQL accepts commits, and the cluster would lose them."""
    nodes.see(state=ALONE, members=(seen(member("ams"), 3600), seen(member("fra"))))
    nodes.faces["ams"].view = None
    ran = shell("failover", *ARGS, "--yes")
    assert (ran.status, ran.error["code"]) == (1, "FM524")
    assert "Only its agent is silent" in ran.error["message"]
    assert nodes.asked == []


def test_a_failover_explains_and_asks_for_the_clusters_name(
    shell: Shell, nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    gone(nodes)
    monkeypatch.setattr("sys.stdin", io.StringIO("yes\n"))
    ran = shell("failover", "--accept-data-loss")
    words = " ".join(ran.err.split())
    assert ran.status == 1
    assert "promoting fra: what it may lack" in words
    assert "0/5000000" in words
    assert "error FM523" in words
    assert nodes.asked == []
    nodes.answers[RequestKind.FAILOVER] = (True, "fra leads term 5")
    monkeypatch.setattr("sys.stdin", io.StringIO("main\n"))
    assert shell("failover", "--accept-data-loss").status == 0
    assert nodes.asked[0].node == "fra"


def test_who_holds_every_commit_is_promoted_whatever_the_others_said_last() -> None:
    def node(name: str, position: str, *, sync: bool = False) -> dict[str, object]:
        known = {"kind": "database", "timeline": 2, "position": position}
        return {"name": name, "sync": sync, **known}

    state, nodes = {"leader": "ams"}, [node("ams", "0/9"), node("fra", "0/5"), node("par", "0/7")]
    assert choose_best_candidate(status_of({"state": state, "nodes": nodes})) == "par"
    nodes[1] = node("fra", "0/5", sync=True)
    assert choose_best_candidate(status_of({"state": state, "nodes": nodes})) == "fra"


@pytest.mark.slow
def test_a_failover_passes_on_that_it_must_not_ask_the_witness(shell: Shell, nodes: Nodes) -> None:
    gone(nodes)
    nodes.answers[RequestKind.FAILOVER] = (True, "fra leads now")
    ran = shell("failover", "--accept-data-loss", "--yes", "--without-witness")
    assert (ran.status, nodes.asked[0].without_witness) == (0, True)


@pytest.mark.slow
def test_a_failover_may_go_on_without_asking(shell: Shell, nodes: Nodes) -> None:
    gone(nodes)
    nodes.answers[RequestKind.FAILOVER] = (True, "fra leads term 5")
    ran = shell("failover", *ARGS, "--yes")
    assert (ran.status, json.loads(ran.out)["ok"]) == (0, True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("found", "options", "careful"),
    [
        ("It is unknown what the witness has", (), [True, False]),
        ("It would lose commits", (), [True]),
        ("It would lose commits", ("--drop-commits",), [True, False]),
    ],
)
def test_a_person_sees_a_loss_before_the_node_may_go_on(
    shell: Shell,
    nodes: Nodes,
    monkeypatch: pytest.MonkeyPatch,
    found: str,
    options: tuple[str, ...],
    careful: list[bool],
) -> None:
    gone(nodes)
    nodes.answers[RequestKind.FAILOVER] = (False, f"fra was not promoted. FM617: {found}")
    nodes.case = ErrorCase.LOSES_COMMITS if "lose" in found else ErrorCase.COPY_SILENT
    monkeypatch.setattr("sys.stdin", io.StringIO("main\nmain\n"))
    words = " ".join(shell("failover", "--accept-data-loss", *options).err.split())
    assert [each.stop_at_any_loss for each in nodes.asked] == careful
    assert {each.drop_commits for each in nodes.asked} == {bool(options)}
    assert found in words.split("Type the cluster's name")[1]


@pytest.mark.slow
def test_a_script_sees_a_silent_copy_before_the_node_may_go_on(shell: Shell, nodes: Nodes) -> None:
    gone(nodes)
    nodes.answers[RequestKind.FAILOVER] = (False, "fra was not promoted. FM617: It is unknown what the witness has")
    nodes.preview = LossPreview(8, ("the witness",))
    words = " ".join(shell("failover", "--accept-data-loss", "--yes").err.split())
    assert [each.stop_at_any_loss for each in nodes.asked] == [True, False]
    assert "unknown what the witness has. Going on" in words
    assert "It is unknown what the witness has" in str(nodes.asked[1].named_loss)
    assert nodes.asked[1].preview == nodes.preview


@pytest.mark.slow
def test_a_leader_that_reports_no_lack_gets_no_consent_to_drop_commits(shell: Shell, nodes: Nodes) -> None:
    gone(nodes)
    ran = shell("failover", *ARGS, "--yes", "--to", "ams", "--drop-commits", "--wait", "0")
    assert (ran.status, nodes.asked) == (64, [])


@pytest.mark.parametrize(
    ("words", "asked"),
    [
        ("ams --trust-backups", [(True, False)]),
        ("ams --drop-commits", [(False, True)]),
        ("ams --trust-backups --drop-commits", []),
        ("fra --trust-backups", []),
    ],
)
def test_a_waiting_leader_gets_one_answer(shell: Shell, nodes: Nodes, words: str, asked: list[object]) -> None:
    stopped = PostgresRunState.STOPPED
    about = store(seen(member("ams", run=stopped, problem="FM634: whose?")), seen(member("fra", streaming=False)))
    nodes.see(members=about.members)
    nodes.faces["ams"].view = view("ams", store=about, server=replace(view("ams").server, run=stopped))
    nodes.faces["fra"].view = view("fra", store=about, server=replace(view("fra").server, receiver=None))
    nodes.answers[RequestKind.FAILOVER] = (False, "it has arrived")
    ran = shell("failover", *ARGS, "--yes", "--to", *words.split())
    assert [(each.trust_backups, each.drop_commits) for each in nodes.asked] == asked, ran.error
    assert (ran.status == 64) == (not asked)
