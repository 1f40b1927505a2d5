"""Why a cluster is not green, according to its status."""

from collections.abc import Iterator
from dataclasses import replace

from flightmode.errors import StewardSilent
from flightmode.health.finding import Finding, warn
from flightmode.health.finding_codes import CustomersUnseen, Unseen
from flightmode.model.hosts.host_process_releases import PROXY
from flightmode.model.monitoring.status import FullStatus, Status
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.operations.checks.outdated_processes import REPLACED, UNKNOWN, describe_outdated


def find_silent_leader(status: Status) -> str | None:
    """Return the leader's name if it gives no sign of life.  Otherwise return None.

    In mode solo or during a pause, no node replaces it, however long that lasts.
    """
    writes = status.writes
    if writes in (None, status.node):
        return None
    heard = any(each.name == writes and each.heard for each in status.nodes)
    # A primary may keep running without its agent.  A standby that streams from it shows that.
    followed = any(name != writes for name in status.reads)
    return None if heard or followed else writes


def are_customers_affected(status: Status) -> bool:
    """Whether customers get errors, have to wait or can't save."""
    is_down = status.writes is None or find_silent_leader(status) is not None
    return is_down or CustomerVerdict.parse(status.customers).hurts_customers


def describe_unexplained_processes(status: FullStatus) -> list[tuple[str, str, str]]:
    """Like `describe_outdated`, but without the unknown release of a proxy whose silence has a finding."""
    # A proxy whose customers are only unseen may be running.
    silent = {(x.silent_machine, PROXY, UNKNOWN) for x in status.findings if x.code != CustomersUnseen.code}
    left = tuple(each for each in status.processes if (each.machine, each.name, each.state) not in silent)
    return describe_outdated(replace(status, processes=left))


def list_process_findings(status: FullStatus) -> Iterator[Finding]:
    """Yield the concerns that have keys of their own in the JSON, beside `findings`."""
    if status.backups_unknown is not None:
        yield Unseen.build_finding("the state of the backups is unknown")
    yield from (warn(StewardSilent, f"the steward of {x} could not alert anyone", node=x) for x in status.mute)
    yield from (
        warn(Unseen, text, remedy=remedy)
        for state, text, remedy in describe_unexplained_processes(status)
        if state != REPLACED
    )


def list_concerns(status: FullStatus) -> list[str]:
    """List what keeps the cluster from being green.  Empty if it is green."""
    stewards = [each.what for each in list_process_findings(status)]
    return [*(each.code for each in status.findings), *stewards]
