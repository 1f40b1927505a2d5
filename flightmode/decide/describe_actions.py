"""Describes each action in a sentence, for `flightmode why`, replays and the API."""

from typing import Final, assert_never

from flightmode.model.cluster import action as verbs
from flightmode.model.cluster.action import Action

PUBLISHED: Final = "write this node's state to etcd"


def is_routine(action: Action) -> bool:
    """Whether the action is only a periodic sign of life. There are several each second."""
    if isinstance(action, verbs.SwapState):
        return action.purpose == "renew"
    return isinstance(action, (verbs.Publish, verbs.ExtendFence))


def describe_action(action: Action) -> str:
    """Describe the action in a short imperative phrase."""
    match action:
        case verbs.SwapState():
            return _describe_swap(action)
        case verbs.Publish():
            return PUBLISHED
        case verbs.Ask():
            return f"ask for a {action.request.kind}"
        case verbs.FinishRequest():
            ended = "done" if action.ok else "refused"
            return f"end the {action.request.kind} request ({ended}): {action.why}"
        case verbs.ExtendRequest():
            return f"keep the {action.request.kind} request open"
        case verbs.ListCopies():
            return "ask the witness and the storages how much WAL they have"
        case verbs.ReadWalEnd():
            return "read where this node's WAL ends, because the leader asks"
        case verbs.CompleteStandby():
            return "get the WAL of the witness and the backups, and replay it"
        case verbs.ExtendFence():
            return "extend the primary's permission to run"
        case verbs.LiftFence():
            return "let PostgreSQL run without a deadline: no other node can take over"
        case verbs.FencePostgres():
            return f"stop PostgreSQL at once: {action.why}"
        case verbs.WaitForWitness():
            return f"make commits wait for the witness {action.witness}"
        case verbs.StopWaitingForWitness():
            return f"stop waiting for the witness {action.witness}"
        case verbs.UpgradeStep():
            return f"upgrade to PostgreSQL {action.major}: {action.step}"
        case _:
            return _describe_postgres_action(action)


def _describe_swap(action: verbs.SwapState) -> str:
    state = action.state
    if action.purpose == "renew":
        return "renew the right to lead"
    if action.purpose == "major upgrade" and state.upgrade is not None:
        return f"record the upgrade to PostgreSQL {state.upgrade.new_major} as {state.upgrade.phase}"
    synced = f", commits wait for {', '.join(state.sync)}" if state.sync else ""
    return f"{action.purpose}: {state.leader} leads term {state.term}, mode {state.mode}{synced}"


_OfPostgres = (
    verbs.StartPostgres
    | verbs.StopPostgres
    | verbs.KillRemnants
    | verbs.Detach
    | verbs.Follow
    | verbs.Promote
    | verbs.SetSyncNames
    | verbs.Admit
    | verbs.Prepare
    | verbs.Checkpoint
    | verbs.ApplySettings
    | verbs.Initdb
    | verbs.Clone
    | verbs.Refill
    | verbs.Rewind
)


def _describe_postgres_action(action: _OfPostgres) -> str:
    match action:
        case verbs.StartPostgres():
            whom = "" if action.following is None else f" of {action.following}"
            where = " on a new timeline, which empties unlogged tables" if action.begins_timeline else ""
            return f"start PostgreSQL as a {action.role}{whom}{where}"
        case verbs.StopPostgres():
            return "stop PostgreSQL" if action.fast else "stop PostgreSQL without waiting"
        case verbs.KillRemnants():
            return "kill the leftover processes of a dead PostgreSQL"
        case verbs.Detach():
            return "stop receiving from the old leader"
        case verbs.Follow():
            return f"follow {action.leader}"
        case verbs.Promote():
            return f"promote PostgreSQL to the primary of term {action.term}"
        case verbs.SetSyncNames():
            names = ", ".join(action.names)
            return f"make commits wait for {names}" if names else "stop waiting for a standby"
        case verbs.Admit():
            return "accept clients"
        case _:
            return _describe_data_action(action)


_OfData = (
    verbs.Prepare | verbs.Checkpoint | verbs.ApplySettings | verbs.Initdb | verbs.Clone | verbs.Refill | verbs.Rewind
)


def _describe_data_action(action: _OfData) -> str:
    match action:
        case verbs.Prepare():
            return "make sure that Flightmode's roles and slots exist"
        case verbs.Checkpoint():
            return "write a checkpoint"
        case verbs.ApplySettings():
            return "rewrite the settings and reload"
        case verbs.Initdb():
            return "create a new data directory"
        case verbs.Clone():
            return f"copy the data of {action.leader}"
        case verbs.Refill():
            return f"fetch WAL from the backups, because {action.leader} no longer has it"
        case verbs.Rewind():
            return f"rewind the data to where it diverged from {action.leader}"
        case never:
            assert_never(never)
