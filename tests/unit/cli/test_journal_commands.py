"""The commands that read a node's journal and logs: why, replay, logs."""

import json
import signal
import subprocess
import sys
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path
from socket import AF_INET, AF_INET6

import psutil
import pytest

from flightmode.agent.journal_file import JournalRecord
from flightmode.agent.journal_replay import ReplayedDecision
from flightmode.cli.output import render_decision
from flightmode.decide.describe_actions import PUBLISHED
from flightmode.decide.next_decision import decide
from flightmode.model.cluster.action import Admit, FencePostgres, Publish
from flightmode.model.cluster.view import JobKind, RunningAgentJob
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.wal.lsn import NOWHERE
from flightmode.operations.clients.api import ClusterClient, NodeResponse
from flightmode.operations.decision_history import filter_notable_decisions
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.operations.logs.local import find_log_file
from flightmode.store import codec
from tests.unit.commands import flightmode, local
from tests.unit.views import NOW_S, member, store, view
from tests.unit.views import seen as seen_in_etcd
from tests.wait import WAIT_S

Capsys = pytest.CaptureFixture[str]


@pytest.fixture
def journal(made: Path) -> Path:
    """Write a journal with two decisions of ams by the current rules, and a torn last line."""
    path = made / "nodes/ams/state/journal.jsonl"
    path.parent.mkdir()
    closed = replace(view().server, admits_clients=False, sync_since=NOWHERE)
    seen = [view(), replace(view(), server=closed)]
    lines = [codec.dump(JournalRecord(each, decide(each), ("FM200: no",))) for each in seen]
    path.write_bytes(b"\n".join(lines) + b'\n{"torn')
    return path


def test_a_journal_that_today_decides_the_same_replays(journal: Path, capsys: Capsys) -> None:
    ran = flightmode(capsys, "check-journal", journal, "--json")
    assert (ran.status, ran.json) == (0, {"records": 2, "different": []})


def test_what_a_power_loss_has_torn_is_left_out_of_a_journal(journal: Path, capsys: Capsys) -> None:
    first, second, _ = journal.read_bytes().split(b"\n")
    holes = (first[:2000] + first[300:], b"\0" * 4096, first[:500])
    journal.write_bytes(b"\n".join((first, *holes, second)) + b"\n")
    ran = flightmode(capsys, "check-journal", journal, "--json")
    assert (ran.status, ran.json) == (0, {"records": 2, "different": []})


def test_a_replay_shows_what_would_be_different(journal: Path, capsys: Capsys) -> None:
    seen = view()
    then = replace(decide(seen), rule="leading: other", actions=(Admit(4),))
    with journal.open("wb") as file:
        file.write(codec.dump(JournalRecord(seen, then, ())) + b"\n")
    ran = flightmode(capsys, "check-journal", journal)
    assert ran.status == 1
    assert f"line 1: leading: other -> {decide(seen).rule}" in ran.out
    assert "then: accept clients" in ran.out
    assert "1 decision, 1 would be different today" in ran.out


@pytest.mark.parametrize(("old", "same"), [("FM601: it is mute", True), ("FM602: gone", False)])
@pytest.mark.parametrize("published_ago_s", [0.1, 5.0], ids=["just published", "due"])
def test_a_replay_ignores_the_wording_of_an_older_release(old: str, same: bool, published_ago_s: float) -> None:
    seen = view("fra")
    memory = replace(seen.memory, published_s=seen.now_s - published_ago_s)
    seen = replace(seen, server=replace(seen.server, run=PostgresRunState.SILENT), memory=memory)
    today = decide(seen)
    (said,) = (each.member for each in today.actions if isinstance(each, Publish))
    assert str(said.problem).startswith("FM601")
    before = replace(said, problem=old)
    seen = replace(seen, store=store(seen_in_etcd(member("ams")), seen_in_etcd(before)))
    then = replace(today, problem=old, actions=(Publish(before),) if published_ago_s > 1 else ())
    assert ReplayedDecision(1, JournalRecord(seen, then, ()), decide(seen)).is_unchanged is same


@pytest.mark.parametrize(("old", "same"), [("FM644: old words", True), ("FM645: other", False)])
def test_a_replay_ignores_a_report_that_only_rewords_a_warning(old: str, same: bool) -> None:
    """During a switchover, any difference from the report in etcd causes a new report."""
    seen = view(store=store(seen_in_etcd(member("ams", warnings=(old,)))))
    then = replace(decide(seen), actions=())
    now = replace(then, actions=(Publish(member("ams", warnings=("FM644: new words",))),))
    assert ReplayedDecision(1, JournalRecord(seen, then, ()), now).is_unchanged is same


def test_a_replay_ignores_why_postgres_was_fenced_but_not_in_which_term() -> None:
    then = replace(decide(view()), actions=(FencePostgres(term=4, why="old words"),))
    for term, same in ((4, True), (5, False)):
        now = replace(then, actions=(FencePostgres(term=term, why="new words"),))
        assert ReplayedDecision(1, JournalRecord(view(), then, ()), now).is_unchanged is same


def test_a_server_that_is_being_stopped_is_not_replayed_as_one_that_starts() -> None:
    """A job's kind from a journal equals the constant, but is another object."""
    seen = view(job=RunningAgentJob(JobKind.STOP, 4, NOW_S - 1))
    seen = replace(seen, server=replace(seen.server, run=PostgresRunState.STARTING))
    recorded = codec.load(JournalRecord, codec.dump(JournalRecord(seen, decide(seen), ())))
    assert recorded.decision.memory.starting_since_s is None
    assert decide(recorded.view) == recorded.decision


def test_a_journal_that_is_none_is_refused(made: Path, capsys: Capsys) -> None:
    assert flightmode(capsys, "check-journal", made).status == 66
    ran = flightmode(capsys, "check-journal", made / "flightmode.toml", "--json")
    assert (ran.status, ran.error["code"]) == (65, "FM110")


def own_address() -> str:
    """Return an address of this machine that is not loopback.  Skip the test if there is none."""
    addresses = [each for some in psutil.net_if_addrs().values() for each in some]
    found = [each.address for each in addresses if each.family in (AF_INET, AF_INET6)]
    mine = [each for each in found if "%" not in each and not ip_address(each).is_loopback]
    return mine[0] if mine else pytest.skip("this machine is on no network")


def test_why_tells_a_journal_of_this_machine(journal: Path, made: Path, capsys: Capsys) -> None:
    path = local(made)
    host = own_address()
    path.write_text(path.read_text().replace('host = "127.0.0.1"', f'host = "{host}"'))
    ran = flightmode(capsys, "why", "--config", path, "--json")
    assert [each["rule"] for each in ran.json] == [
        decide(view()).rule,
        "leading: closed",
    ]
    words = flightmode(capsys, "why", "--config", path, "--count", 1).out
    assert "clients wait until a standby holds" in " ".join(words.split())


@pytest.mark.slow
def test_why_leaves_out_what_a_healthy_node_does_all_the_time(journal: Path, made: Path, capsys: Capsys) -> None:
    seen = view()
    serves = decide(seen)
    admits = replace(serves, rule="leading: admit", why="accepting clients", actions=(Admit(4),))
    story = [serves, serves, admits, serves, serves, serves]
    lines = [codec.dump(JournalRecord(seen, each, ())) + b"\n" for each in story]
    journal.write_bytes(b"".join(lines))
    path = local(made)
    path.write_text(path.read_text().replace('host = "127.0.0.1"', f'host = "{own_address()}"'))

    def rules(*options: str) -> list[str]:
        shown = flightmode(capsys, "why", "--config", path, *options).out.splitlines()
        return [line.partition("  ams  ")[2] for line in shown if "  ams  " in line]

    assert rules() == ["leading: admit", serves.rule], "what was done, and how it stands since"
    assert rules("--all") == [each.rule for each in story]
    journal.write_bytes(b"".join(lines[:2]))
    assert rules() == [serves.rule]


def test_why_tells_of_writing_the_node_s_state_only_where_that_failed() -> None:
    did = [PUBLISHED, "accept clients", f"{PUBLISHED}: FAILED: FM101"]
    (shown,) = filter_notable_decisions([{"node": "ams", "rule": "leading: admit", "did": did}], 1)
    assert shown["did"] == did[1:]


def test_logs_shows_the_last_lines_of_the_newest_file(made: Path, capsys: Capsys) -> None:
    state = made / "nodes/ams/state"
    state.mkdir(parents=True)
    (state / "agent.log").write_text("".join(f"line {n}\n" for n in range(9)))
    (state / "postgres.log").write_text("LOG: \xff ready\n", "latin-1")
    path = local(made)
    ran = flightmode(capsys, "logs", "--config", path, "--node", "ams", "--lines", 2)
    assert ran.out == "line 7\nline 8\n"
    ran = flightmode(capsys, "logs", "--config", path, "--node", "ams", "--postgres", "--json")
    assert ran.json["lines"] == ["LOG: � ready"]
    assert find_log_file(load_cluster_dir(path), "ams", "fence") is None


def test_postgres_writes_where_logs_looks_also_with_the_paths_of_a_host(
    made: Path,
) -> None:
    here = load_cluster_dir(made / "flightmode.toml")
    assert here.node_locations("ams").socket_dir.parent == Path("/run/flightmode")
    assert find_log_file(here, "ams", "postgres") == Path("/var/lib/flightmode/postgres.log")
    assert here.node_locations("ams").postgres_log == Path("/var/lib/flightmode/postgres.log")


def test_logs_of_postgres_never_shows_another_program_s(made: Path, capsys: Capsys) -> None:
    path = local(made)
    state = made / "nodes/ams/state"
    state.mkdir(parents=True)
    (state / "fence.log").write_text("of the fence\n")
    for more in ([], ["--follow"]):
        words = ("logs", "--config", path, "--node", "ams", "--postgres", *more)
        plain = flightmode(capsys, *words)
        assert (plain.status, plain.out) == (66, "")
        assert "error FM411" in plain.err
        ran = flightmode(capsys, *words, "--json")
        assert (ran.status, ran.out, ran.error["code"]) == (66, "", "FM411")
        assert ran.error["hint"] == f"ls -l {state / 'postgres.log'}"


@pytest.mark.slow
def test_logs_that_are_followed_can_be_read_by_a_program(made: Path) -> None:
    state = made / "nodes/ams/state"
    state.mkdir(parents=True)
    (state / "postgres.log").write_text("one\n")
    words = ["logs", "--config", local(made), "--node", "ams", "--postgres", "--json", "-f"]
    with subprocess.Popen(
        [sys.executable, "-m", "flightmode.cli.main", *map(str, words)], stdout=subprocess.PIPE
    ) as following:
        assert following.stdout is not None
        try:
            assert json.loads(following.stdout.readline())["line"] == "one"
            with (state / "postgres.log").open("a") as log:
                log.write("two\n")
            assert json.loads(following.stdout.readline())["line"] == "two"
            following.send_signal(signal.SIGINT)
            assert following.wait(WAIT_S) == 130
        finally:
            following.kill()


@pytest.mark.parametrize(
    "told", [{"did": ["stop", "start"], "failed": ["start"]}, {"did": ["stop", "start: FAILED: no"]}]
)
def test_why_shows_a_failed_action_in_red_also_from_an_older_node(told: dict[str, object]) -> None:
    shown = render_decision({"wall_s": 1.0, "node": "ams", "rule": "r", "why": "so", "problem": None, **told})
    assert [each.style == "red" for each in shown.spans[-2:]] == [False, True]


@pytest.mark.parametrize("flags", [(), ("--json",)])
def test_why_names_the_node_whose_answer_is_incomplete(
    made: Path, capsys: Capsys, monkeypatch: pytest.MonkeyPatch, flags: tuple[str, ...]
) -> None:
    """Its entries are too old to be shown, but the missing ones might not be."""

    async def answer(_: ClusterClient, node: str, path: str, *__: object) -> NodeResponse:
        if not path.startswith("/why"):
            return NodeResponse(node, 200, {})
        entry = {"wall_s": 2.0, "rule": "leading", "why": "it leads", "problem": None, "did": []}
        mark = {"wall_s": 1.0, "incomplete": "its disk stalls"} if node == "fra" else {}
        return NodeResponse(node, 200, [entry | mark] * 2)

    monkeypatch.setattr(ClusterClient, "_exchange", answer)
    ran = flightmode(capsys, "why", "--config", made / "flightmode.toml", "--count", "1", *flags)
    assert ran.status == 0
    assert ran.err.splitlines() == ["not included: some decisions of fra, because its disk stalls"]
