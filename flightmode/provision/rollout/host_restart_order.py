"""Orders restarts on a serving cluster: one host at a time, the primary last, then the proxies.

All other steps of a run happen on all hosts at once.  Each host waits until the cluster is no worse
than before the first restart.
A run may be meant to repair something, so it demands no more than it found.
"""

from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import replace

from flightmode.config import Config
from flightmode.errors import HostRefused, HostUnreachable, RequestUnfinished, StepFailed
from flightmode.model.cluster.member import NodeKind
from flightmode.model.monitoring.status import Status
from flightmode.provision.desired.desired_state import ETCD
from flightmode.provision.plan import TAKEOVER, HostPlan, ProvisionStep
from flightmode.provision.step import RUN_AGAIN


def split_off_restarts(plan: HostPlan) -> tuple[HostPlan, HostPlan]:
    """Split a plan into the steps that run everywhere at once, and the restarts that take turns."""
    return _split_plan(plan, lambda step: not step.in_turn)


def split_after_packages(plan: HostPlan) -> tuple[HostPlan, HostPlan]:
    """Split a serving node's plan after the step that the standbys must take before the primary."""
    due = [at for at, step in enumerate(plan.steps) if step.standbys_first and plan.has_database]
    first = plan.steps[: max(due, default=-1) + 1]
    return _split_plan(plan, lambda step: step in first)


def split_off_preparation(plan: HostPlan) -> tuple[HostPlan, HostPlan]:
    """Split a plan into the steps that come before any host's turn, and those of its own turn."""
    first, then = _split_plan(plan, lambda step: step.before_turns)
    return HostPlan(plan.name, (), first.steps), then


def split_off_long_wait(plan: HostPlan) -> tuple[HostPlan, HostPlan]:
    """Split a plan after its last step that may take any time."""
    count = max((number for number, step in enumerate(plan.steps, start=1) if step.lasts), default=0)
    return _split_plan(plan, lambda step: step in plan.steps[:count])


def split_off_etcd_restart(plan: HostPlan) -> tuple[HostPlan, HostPlan]:
    """Split a plan into the restart of etcd and the other steps.

    If etcd is down, a restarting member waits for a second one, so all must restart at once.
    That loses nothing.
    """
    return _split_plan(plan, _is_etcd_restart)


def split_off_proxy_takeover(plan: HostPlan) -> tuple[HostPlan, HostPlan]:
    """Split a plan into the other steps and the proxy's takeover, which needs a primary."""
    return _split_plan(plan, lambda step: step.title != TAKEOVER)


def _is_etcd_restart(step: ProvisionStep) -> bool:
    return step.restarts == ETCD


def _split_plan(plan: HostPlan, comes_first: Callable[[ProvisionStep], bool]) -> tuple[HostPlan, HostPlan]:
    first = tuple(step for step in plan.steps if comes_first(step))
    then = tuple(step for step in plan.steps if not comes_first(step))
    of = plan.of or len(plan.steps)
    done = plan.done + len(first)
    return replace(plan, steps=first, of=of), replace(plan, steps=then, done=done, of=of)


def order_nodes(config: Config, primary: str | None) -> list[str]:
    """Return the nodes in order: witnesses, standbys, and the primary."""
    nodes = config.nodes.items()
    witnesses = [name for name, node in nodes if node.kind is NodeKind.WITNESS]
    standbys = [name for name in config.nodes if name != primary and name not in witnesses]
    return [*witnesses, *standbys, *([primary] if primary in config.nodes else [])]


def format_rolling_steps(
    plans: Sequence[HostPlan], switches_over: str | None = None, drains: Collection[str] = ()
) -> list[str]:
    """One line for each step of a rolling change, in the order in which the steps run.

    `switches_over`: the primary, if it hands over before its own steps.  Without steps it does not.
    `drains`: the machines that are drained during their steps.
    """
    apart = [split_off_preparation(each) for each in plans]
    lines = [f"{first.name}: {step.title}" for first, _ in apart for step in first.steps]
    for _, plan in apart:
        is_drained = bool(plan.steps) and plan.name in drains
        if is_drained:
            lines.append(f"{plan.name}: drain, so that customers use the other machines")
        if plan.steps and plan.name == switches_over:
            lines.append(f"{plan.name}: switch over to a standby")
        lines += [f"{plan.name}: {title}" for title in plan.step_titles]
        if is_drained:
            lines.append(f"{plan.name}: undrain, and wait until it serves customers again")
    return lines


def restarts_etcd(plan: HostPlan) -> bool:
    """Whether the plan takes an etcd member away briefly, so that the others must be up."""
    return any(map(_is_etcd_restart, plan.steps))


def list_new_problems(before: Status | None, now: Status) -> tuple[str, ...]:
    """List what the cluster lacks now and did not lack before.

    A cluster whose status was unknown, or that took no writes, has nothing to lose.
    """
    if before is None or before.writes is None:
        return ()
    if now.writes is None:
        return (now.route,)
    found = []
    if before.store_reachable and not now.store_reachable:
        found.append(f"{now.node} gets no answer from etcd")
    nodes = {node.name: node for node in now.nodes}
    for old in before.nodes:
        new = nodes.get(old.name)
        if new is None:
            continue
        served = old.streaming or old.name == before.writes
        if old.heard and not new.heard:
            found.append(f"{new.name} is silent")
        elif served and not new.streaming and new.name != now.writes:
            found.append(f"{new.name} is not streaming")
    if _has_sync_standby(before) and not _has_sync_standby(now):
        found.append("no standby holds every commit")
    return tuple(found)


def _has_sync_standby(status: Status) -> bool:
    return any(node.sync and node.name != status.writes for node in status.nodes)


async def run_host_by_host(
    plans: Sequence[HostPlan],
    ordered: Callable[[], Awaitable[Sequence[str]]],
    bring: Callable[[HostPlan], Awaitable[None]],
    back: Callable[[str], Awaitable[None]],
) -> None:
    """Run the plans one host at a time, and wait with `back` after each.

    `ordered` is called before each turn, because a failover may have changed the primary.  Raises
    what `bring` raises, or RequestUnfinished if a host doesn't come back.  Nothing is restarted
    after that, and the message lists the hosts that are left.
    """
    left = {each.name: each for each in plans if each.steps}
    while left:
        names = await ordered()
        turn = next((name for name in names if name in left), next(iter(left)))
        plan = left.pop(turn)
        spared = f"; not restarted: {', '.join(left)}" if left else ""
        try:
            await bring(plan)
        except (StepFailed, HostUnreachable, HostRefused) as failure:
            raise type(failure)(f"{failure.message}{spared}", hint=failure.hint_text, case=failure.case) from None
        try:
            await back(turn)
        except RequestUnfinished as failure:
            text = f"{turn} was restarted, and {failure.message}{spared}"
            raise RequestUnfinished(f"{text}{RUN_AGAIN}", hint=failure.hint_text) from None
