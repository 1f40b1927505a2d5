"""`flightmode queries`: what runs now, who blocks whom, and which statements have cost the most."""

import asyncio
import time
from collections.abc import Callable
from typing import Annotated, Final

import typer

from flightmode.backups.rules.time_parsing import parse_since
from flightmode.cli.options import AsJson, ConfigPath, TlsDirectory
from flightmode.cli.output import err, out, print_json
from flightmode.cli.queries_report import render_costs, render_node_queries, render_session
from flightmode.errors import MomentUnclear, NotConfirmed, RequestUnfinished, RequestWrong
from flightmode.model.postgres.running_queries import PATH, NodeQueries, StopAction, StopOutcome
from flightmode.model.postgres.statement_costs import COSTS_PATH, CostPeriods
from flightmode.operations.backups.parse_time import local_zone
from flightmode.operations.clients.api import ClusterClient
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import DEFAULT_CONFIG, load_cluster_dir
from flightmode.parts.queries.operations.ask_nodes import QueryAnswers, ask_all_nodes, find_session, request_stop
from flightmode.parts.queries.rules.cost_sums import choose_fullest_periods, sum_statement_costs
from flightmode.parts.queries.rules.stop_refusals import check_may_stop
from flightmode.shell_template import sh
from flightmode.store import codec

Connect = Callable[[], ClusterClient]

_HELP: Final = "flightmode queries --help"
_MOST_STATEMENTS: Final = 10

Since = Annotated[
    str | None,
    typer.Option("--since", metavar="TIME", help='Show the most expensive statements since then, like "2h".'),
]
Cancel = Annotated[int | None, typer.Option("--cancel", metavar="PID", min=1, help="Cancel this session's statement.")]
Terminate = Annotated[
    int | None,
    typer.Option("--terminate", metavar="PID", min=1, help="Terminate this session and roll back its transaction."),
]
OnlyNode = Annotated[str | None, typer.Option("--node", "-n", metavar="NAME", help="Ask only this node.")]


def queries(
    since: Since = None,
    cancel: Cancel = None,
    terminate: Terminate = None,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for a confirmation.")] = False,
    node: OnlyNode = None,
    config: ConfigPath = DEFAULT_CONFIG,
    tls: TlsDirectory = None,
    json: AsJson = False,
) -> None:
    """Show active queries and lock waits, stop a session, or list the most expensive statements.

    Literal values are shown as `?`. The command never stops Flightmode's own sessions, a backup, or a commit that
    waits for its standby.

    Exit status: 0 done, or the session had moved on; 1 it was refused or not confirmed; 75 the outcome is unknown.
    """
    if sum(option is not None for option in (since, cancel, terminate)) > 1:
        raise RequestWrong("give only one of --since, --cancel and --terminate", hint=_HELP)
    cluster_dir = load_cluster_dir(config)
    if node is not None and node not in cluster_dir.contacts:
        raise RequestWrong(f"{node!r} is not a node; choose from: {', '.join(cluster_dir.contacts)}", hint=_HELP)
    keys = cluster_dir.find_operator_cert(tls, None)

    def connect() -> ClusterClient:
        return operator_client(cluster_dir, keys, node)

    if since is not None:
        _show_costs(connect, since, json=json)
    elif cancel is not None:
        _stop_session(connect, cancel, StopAction.CANCEL, yes=yes, json=json)
    elif terminate is not None:
        _stop_session(connect, terminate, StopAction.TERMINATE, yes=yes, json=json)
    else:
        _show_sessions(connect, json=json)


def _ask_nodes[T](connect: Connect, path: str, kind: type[T]) -> QueryAnswers[T]:
    async def ask() -> QueryAnswers[T]:
        async with connect() as cluster:
            return await ask_all_nodes(cluster, path, kind)

    return asyncio.run(ask())


def _report_failures[T](answers: QueryAnswers[T]) -> dict[str, str]:
    """Print why nodes are missing, and return it for `--json`."""
    for failure in answers.failures.values():
        err.print(f"Left out: {failure.message}. Next: {failure.hint}")
    return {node: failure.message for node, failure in answers.failures.items()}


def _show_sessions(connect: Connect, *, json: bool) -> None:
    answers = _ask_nodes(connect, PATH, NodeQueries)
    servers = {node: answer for node, answer in answers.by_node.items() if answer.role != "witness"}
    if not servers:
        raise next(iter(answers.failures.values()), RequestWrong("a witness has no sessions", hint=_HELP))
    missing = _report_failures(answers)
    if json:
        print_json({"nodes": {node: codec.to_data(answer) for node, answer in servers.items()}, "missing": missing})
        return
    for node in sorted(servers, key=lambda name: servers[name].role != "primary"):
        for line in render_node_queries(node, servers[node]):
            out.print(line)


def _show_costs(connect: Connect, since: str, *, json: bool) -> None:
    try:
        since_wall_s = parse_since(since, time.time(), local_zone())
    except MomentUnclear as unclear:
        raise MomentUnclear(f"--since: {unclear.message}", hint=_HELP) from None
    answers = _ask_nodes(connect, f"{COSTS_PATH}?since={since_wall_s:.3f}", CostPeriods)
    periods = choose_fullest_periods(period for answer in answers.by_node.values() for period in answer.periods)
    if answers.failures and not periods:
        raise next(iter(answers.failures.values()))
    costs = sum_statement_costs(periods)[:_MOST_STATEMENTS]
    missing = _report_failures(answers)
    if json:
        recorded = [{key: value for key, value in codec.to_data(x).items() if key != "statements"} for x in periods]
        statements = [codec.to_data(cost) for cost in costs]
        print_json({"since_wall_s": since_wall_s, "recorded": recorded, "statements": statements, "missing": missing})
        return
    for line in render_costs(periods, costs, local_zone()):
        out.print(line)


def _stop_session(connect: Connect, pid: int, action: StopAction, *, yes: bool, json: bool) -> None:
    answers = _ask_nodes(connect, PATH, NodeQueries)
    node, session = find_session(answers, pid)
    for line in render_session(session, answers.by_node[node].sessions):
        (err if json else out).print(line)
    check_may_stop(session, action)
    if yes and answers.failures:
        silent_nodes = " and ".join(answers.failures)
        text = f"{silent_nodes} could not be asked for a session {pid}: choose one with --node"
        raise RequestWrong(text, hint=sh(t"flightmode queries --{action} {pid} --node {node}"), changed_nothing=True)
    _report_failures(answers)
    is_cancel = action is StopAction.CANCEL
    if not (yes or _confirm(f"Cancel this statement on {node}?" if is_cancel else f"End this session on {node}?")):
        raise NotConfirmed(
            "you have not confirmed it",
            hint=sh(t"flightmode queries --{action} {pid} --node {node} --yes"),
            changed_nothing=True,
        )

    async def stop() -> StopOutcome:
        async with connect() as cluster:
            return await request_stop(cluster, node, session, action)

    outcome = asyncio.run(stop())
    if outcome is StopOutcome.UNKNOWN:
        text = f"session {pid} on {node} was not seen to stop. It may still do so"
        raise RequestUnfinished(text, hint="flightmode queries")
    if json:
        print_json({"node": node, "action": action, "outcome": outcome, "session": codec.to_data(session)})
    elif outcome is StopOutcome.NEEDLESS:
        out.print(f"Nothing was done, because session {pid} has moved on. To look again: flightmode queries")
    else:
        out.print(f"The statement of session {pid} has stopped." if is_cancel else f"Session {pid} has ended.")


def _confirm(question: str) -> bool:
    try:
        return typer.confirm(question, err=True)
    except typer.Abort:
        return False
