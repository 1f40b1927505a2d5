"""Says what the cluster loses with a node's data, before `reinit` or `node replace` acts."""

from flightmode.errors import RequestRefused
from flightmode.errors.node_reports import StandbyWasAhead
from flightmode.model.monitoring.status import Status
from flightmode.model.text.plural import format_count


def check_data_dispensable(status: Status, name: str, *, drop_commits: bool, is_leaving: bool) -> str:
    """Return the sentence for the person.  `is_leaving`: the machine goes, with the directories that it keeps.

    Raises RequestRefused if the node answers with commits that the primary lacks, unless `drop_commits`.
    If that is unknown, only a machine that leaves is refused: `reinit` keeps the data.
    """
    node = next((each for each in status.nodes if each.name == name), None)
    if node is None or not node.heard:
        last = f" It last reported {node.only_here}." if node is not None and node.only_here else ""
        return f"{name} does not answer, so it is unknown whether it has commits that the primary lacks.{last}"
    if node.kind == "witness":
        return _check_witness(status, name, may_drop=drop_commits or not is_leaving)
    kept = [f"the commits in {each}" for each in node.kept_ahead if is_leaving]
    lost = " and ".join(filter(None, (node.only_here, *kept)))
    silent = "".join(
        f" What {each.name} has is unknown: it does not answer." for each in status.nodes if not each.heard
    )
    if lost and not drop_commits:
        text = f"{name} has {lost}.{silent} Save those commits, or add --drop-commits"
        raise RequestRefused(text, hint=StandbyWasAhead.hint, changed_nothing=True)
    if lost:
        return f"The cluster gives up what {name} has: {lost}.{silent}"
    # A leader hands over first.
    is_in_step = node.streaming or (status.state is not None and status.state.leader == name)
    if node.only_here is None and is_leaving and not (drop_commits or is_in_step):
        text = (
            f"it is unknown whether {name} has commits that the primary lacks.{silent} "
            "Wait until it follows the primary, or add --drop-commits"
        )
        raise RequestRefused(text, hint="flightmode status", changed_nothing=True)
    if node.only_here is None:
        return f"It is unknown whether {name} has commits that the primary lacks.{silent}"
    return f"No acknowledged commit is lost with the data of {name}.{silent}"


def is_witness_store_unseen(status: Status, name: str) -> bool:
    """Whether this witness answers, but the leader can't say which logs it has."""
    wal, is_heard = status.witness_wal, any(each.name == name and each.heard for each in status.nodes)
    return is_heard and wal is not None and wal.witness == name and wal.older_logs is None


def _check_witness(status: Status, name: str, *, may_drop: bool) -> str:
    if is_witness_store_unseen(status, name) and not may_drop:
        text = (
            f"it is unknown whether {name} has WAL that the primary lacks. "
            "Wait until it gets the primary's WAL again, or add --drop-commits"
        )
        raise RequestRefused(text, hint="flightmode explain FM692", changed_nothing=True)
    logs = None if status.witness_wal is None else status.witness_wal.older_logs
    if logs is None:
        return f"It is unknown whether {name} has WAL that the primary lacks."
    if logs and not may_drop:
        text = (
            f"{name} keeps {format_count(logs, 'older log')} of WAL, perhaps with the only copy of "
            "some commits. Move that WAL to another machine, or add --drop-commits"
        )
        raise RequestRefused(text, hint="flightmode explain FM692", changed_nothing=True)
    if logs:
        return f"{name} leaves with {format_count(logs, 'older log')} of WAL: see `flightmode explain FM692`."
    return f"No acknowledged commit is lost with the WAL of {name}."
