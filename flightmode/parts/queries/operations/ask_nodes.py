"""Asks the nodes for their sessions and their statements' costs, and has one stop a session."""

import asyncio
from dataclasses import dataclass

from flightmode.errors import FlightmodeError, NodeUnreachable, RequestUnfinished, RequestWrong
from flightmode.model.postgres.running_queries import (
    STOP_PATH,
    NodeQueries,
    RunningQuery,
    StopAction,
    StopOutcome,
    StopResult,
)
from flightmode.operations.clients.api import ClusterClient, error_from_response
from flightmode.store import codec


@dataclass(frozen=True, slots=True)
class QueryAnswers[T]:
    """The answer of each node, or why it has none."""

    by_node: dict[str, T]
    failures: dict[str, FlightmodeError]


async def ask_all_nodes[T](cluster: ClusterClient, path: str, kind: type[T]) -> QueryAnswers[T]:
    """Ask all nodes at once.  Raises FlightmodeError if none answers."""
    answers: QueryAnswers[T] = QueryAnswers({}, {})

    async def ask_node(node: str) -> T | FlightmodeError:
        try:
            response = await cluster.get(node, path)
            return codec.from_data(kind, response.body) if response.status == 200 else error_from_response(response)
        except FlightmodeError as failure:
            return failure

    for node, reply in zip(cluster.nodes, await asyncio.gather(*map(ask_node, cluster.nodes)), strict=True):
        if isinstance(reply, FlightmodeError):
            answers.failures[node] = reply
        else:
            answers.by_node[node] = reply
    if not answers.by_node:
        raise cluster.all_failed_error(list(answers.failures.values()))
    return answers


def find_session(answers: QueryAnswers[NodeQueries], pid: int) -> tuple[str, RunningQuery]:
    """Return the one session with this pid, and its node.  Raises FlightmodeError."""
    matches = [
        (node, session)
        for node, queries in answers.by_node.items()
        for session in queries.sessions
        if session.pid == pid
    ]
    if len(matches) > 1:
        nodes = " and ".join(node for node, _ in matches)
        raise RequestWrong(f"{nodes} each have a session {pid}: choose one with --node", hint="flightmode queries")
    if matches:
        return matches[0]
    if answers.failures:
        raise next(iter(answers.failures.values()))
    raise RequestWrong(f"session {pid} is idle or has ended", hint="flightmode queries", changed_nothing=True)


async def request_stop(cluster: ClusterClient, node: str, session: RunningQuery, action: StopAction) -> StopOutcome:
    """Have the node stop the work that the session was seen to do.  Raises RequestUnfinished, or the node's error."""
    began_us = session.statement_us if action is StopAction.CANCEL else session.transaction_us
    try:
        response = await cluster.post_to(node, STOP_PATH, {"pid": session.pid, "action": action, "began_us": began_us})
    except NodeUnreachable as failure:
        text = f"it is unknown whether session {session.pid} has stopped, because {failure.message}"
        raise RequestUnfinished(text, hint="flightmode queries") from None
    return codec.from_data(StopResult, response.body).outcome
