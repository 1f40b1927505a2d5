"""Manual failover: when it is refused, which node to promote, and which commits are lost."""

from typing import Any

from flightmode.errors import NotNeeded, RequestWrong
from flightmode.model.duration import humanize_duration
from flightmode.operations.checks.status_concerns import find_silent_leader


def refuse_if_leader_alive(status: dict[str, Any]) -> None:
    """Raise NotNeeded if the leader is alive, or a standby will take over by itself."""
    state = status["state"]
    if state is None:
        raise NotNeeded("there is no cluster yet: nothing to fail over", hint="flightmode status")
    leader = next(each for each in status["nodes"] if each["name"] == state["leader"])
    # A standby with every commit takes over by itself in a moment, except during a pause.
    by_itself = state["mode"] == "sync" and state["paused_until_wall_s"] is None
    if status["writes"] is not None and (leader["heard"] or by_itself):
        ago = "" if leader["silent_s"] is None else f", last seen {humanize_duration(leader['silent_s'])} ago"
        text = f"{status['writes']} is the leader and is alive{ago}: use `flightmode switchover`, which loses nothing"
        raise NotNeeded(text)
    if status["writes"] not in (None, status["node"]) and find_silent_leader(status) is None:
        text = (
            f"{status['writes']} is the leader and accepts writes: a standby follows it. Only its "
            "agent is silent: restart the agent. To promote another node anyway, first turn off "
            "the leader's machine"
        )
        raise NotNeeded(text, hint="flightmode explain FM662")


def choose_best_candidate(status: dict[str, Any]) -> str:
    """Return the best node to promote: one in the sync set, or else by timeline and WAL position.

    The positions are the last published ones.  Raises RequestWrong.
    """
    nodes = [each for each in _list_standbys(status) if each["position"] is not None]
    if not nodes:
        raise RequestWrong("no other node has reported its WAL position: choose a node with --to")

    def holds(node: dict[str, Any]) -> tuple[bool, int, int]:
        return node["sync"], node["timeline"] or 0, _parse_lsn(node["position"])

    return str(max(nodes, key=holds)["name"])


def _list_standbys(status: dict[str, Any]) -> list[dict[str, Any]]:
    leader = status["state"]["leader"]
    return [n for n in status["nodes"] if n["kind"] == "database" and n["name"] != leader]


def _parse_lsn(position: str) -> int:
    high, _, low = position.partition("/")
    return int(high, 16) << 32 | int(low, 16)


def describe_data_loss(status: dict[str, Any], target: str) -> str:
    """Describe what a failover to `target` loses.  A node in the sync set loses nothing."""
    if status["store_reachable"] and target in status["state"]["sync"]:
        return f"{target} has every acknowledged commit: nothing is lost."
    return (
        "The cluster loses every commit that the leader acknowledged after the position of "
        f"{target}. If the leader is only cut off, it may keep acknowledging commits until it "
        "learns of the failover."
    )
