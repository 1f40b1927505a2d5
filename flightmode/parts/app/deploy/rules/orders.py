"""Decides who may give which order and when, and opens and closes the orders in the record.  Pure.

At most one order is open.  Any order interrupts a catch-up.  Only the owner's rollback interrupts any other.
"""

import re
from collections.abc import Collection
from dataclasses import dataclass, replace
from enum import Enum
from typing import Final

from flightmode.errors import (
    BuildFailed,
    DeployBusy,
    DeployUnfinished,
    DrillInProgress,
    FlightmodeError,
    MigrationFailed,
    NoEarlierRelease,
    NotAllowed,
    RequestOpen,
    RequestWrong,
)
from flightmode.model.app.deploy_record import RELEASE_NAME, DeployRecord
from flightmode.model.app.release_watch import ReleaseWatch, Suspicion, Symptom, begin_return_watch, is_watched
from flightmode.model.app.releases import (
    ALL_PROCESSES,
    KEPT_OUTCOMES,
    RELEASE_SETTINGS,
    WEB_SERVER,
    OrderError,
    OrderKind,
    OrderOutcome,
    OrderRequest,
    OwnerFiles,
    ReleaseOrder,
    ReleasesRecord,
)

DIGEST: Final = r"[0-9a-f]{64}"
_ORDER_ID: Final = r"[0-9A-Za-z][0-9A-Za-z_-]{0,63}"
_FILE_PATH: Final = r"(/[0-9A-Za-z_@][0-9A-Za-z_@.-]*)+"
_KEPT_CATCH_UPS: Final = 2
_ROLLBACK_KINDS: Final = (OrderKind.ROLLBACK, OrderKind.TRIAL)
_HELP: Final = "flightmode deploy --help"


class Orderer(Enum):
    """A kind of caller that may give orders through the API."""

    OWNER = "the owner"
    CI = "CI"
    DEPUTY = "a deputy"
    TOKEN = "the token"
    """The API token has never allowed its holder to run new code, so it can't deploy."""


_ALLOWED_KINDS: Final = {
    Orderer.OWNER: (OrderKind.DEPLOY, OrderKind.ROLLBACK, OrderKind.RESTART),
    Orderer.CI: (OrderKind.DEPLOY, OrderKind.ROLLBACK),
    Orderer.DEPUTY: (OrderKind.ROLLBACK, OrderKind.RESTART),
    Orderer.TOKEN: (OrderKind.ROLLBACK, OrderKind.RESTART),
}


@dataclass(frozen=True, slots=True)
class OrderTargets:
    """The names in flightmode.toml that an order may use."""

    machines: tuple[str, ...]
    database_nodes: tuple[str, ...]
    workers: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class ClusterActivity:
    """The other operations that are under way in the cluster."""

    flying: str = ""
    """The person who is flying."""
    has_drill: bool = False
    has_major_upgrade: bool = False
    has_command: bool = False
    """Whether a command such as `provision` is changing the machines over SSH."""


# ------------------------------------------------------------------------- accepting an order


def require_permission(request: OrderRequest, orderer: Orderer) -> None:
    """Raise NotAllowed unless this caller may give such an order."""
    if request.kind not in _ALLOWED_KINDS[orderer]:
        raise NotAllowed(f"{orderer.value} may not order a {request.kind}")
    if orderer is not Orderer.OWNER and (request.settings or request.owner_files is not None):
        raise NotAllowed(f"{orderer.value} may not send settings with an order")
    if orderer is Orderer.DEPUTY and request.without:
        raise NotAllowed("a deputy may not leave a machine out")
    if orderer is Orderer.DEPUTY and request.is_chosen:
        raise NotAllowed("a deputy may not choose a release")


def validate_order(order: ReleaseOrder, targets: OrderTargets) -> None:
    """Raise RequestWrong unless each field fits the order's kind.  Some fields end up in commands that root runs."""
    request = order.request
    _require_match("id", request.id, _ORDER_ID, "up to 64 letters, digits and hyphens")
    _require_empty(request.kind, reason=request.reason)
    if request.kind is OrderKind.DEPLOY:
        _require_match("digest", request.digest, DIGEST, "a SHA-256 in lower-case hex")
        if not order.holders:
            raise RequestWrong("holders: must name a node that has the archive", hint=_HELP)
        _require_known("holders", order.holders, targets.database_nodes)
    else:
        _require_empty(request.kind, digest=request.digest, holders=order.holders)
    if request.kind is OrderKind.RESTART:
        _require_empty(request.kind, release=request.release)
        processes = (WEB_SERVER, *(f"worker-{name}" for name in targets.workers), ALL_PROCESSES)
        _require_known("process", (request.process,), processes)
    else:
        _require_empty(request.kind, process=request.process)
    if request.release or request.is_chosen or request.kind is OrderKind.DEPLOY:
        _require_match("release", request.release, RELEASE_NAME, "up to 64 lower-case letters, digits and hyphens")
    _require_known("without", request.without, targets.machines)
    if set(request.without) == set(targets.machines):
        raise RequestWrong("--without leaves no machine", hint=_HELP)
    _require_known("settings", request.settings, RELEASE_SETTINGS)
    if request.owner_files is not None:
        _validate_owner_files(request.owner_files)


def _validate_owner_files(files: OwnerFiles) -> None:
    for path, digest in files.digests.items():
        _require_match("owner_files", path, _FILE_PATH, "absolute paths")
        _require_match("owner_files", digest, DIGEST, "a SHA-256 for each path")
    if not all(change.isprintable() for change in files.password_changes):
        raise RequestWrong("owner_files: a password change must be one line of text", hint=_HELP)


def _require_match(field: str, value: str, pattern: str, expected: str) -> None:
    if re.fullmatch(pattern, value) is None:
        raise RequestWrong(f"{field}: must be {expected}", hint=_HELP)


def _require_known(field: str, names: Collection[str], known: Collection[str]) -> None:
    for name in names:
        if name not in known:
            raise RequestWrong(f"{field}: {name[:80]!r} is unknown; choose from: {', '.join(known)}", hint=_HELP)


def _require_empty(kind: OrderKind, **fields: object) -> None:
    for field, value in fields.items():
        if value:
            raise RequestWrong(f"{field}: a {kind} has none", hint=_HELP)


def is_repeated(record: ReleasesRecord, request: OrderRequest) -> bool:
    """Whether the cluster has accepted this request before.  Raises RequestWrong if its id is another order's."""
    for order in (record.order, *(outcome.order for outcome in record.outcomes)):
        if order is None or order.request.id != request.id:
            continue
        earlier = order.request
        if (earlier.kind, earlier.digest, earlier.process) != (request.kind, request.digest, request.process):
            raise RequestWrong("id: another order has it", hint=_HELP)
        return True
    return False


def require_right_time(request: OrderRequest, orderer: Orderer, activity: ClusterActivity) -> None:
    """Raise RequestWrong during a flight, DrillInProgress or RequestOpen if the order has to wait."""
    is_deploy = request.kind is OrderKind.DEPLOY
    if is_deploy and activity.has_major_upgrade:
        raise RequestOpen("the deploy was refused: a major upgrade is under way", hint="flightmode status")
    if is_deploy and activity.has_drill:
        raise DrillInProgress(
            "the deploy was refused: a drill is running. Wait for it, or type `flightmode drill --abort`"
        )
    # A deputy's job is to act during the flight.
    is_exempt = orderer is Orderer.DEPUTY or request.kind is OrderKind.RESTART or request.during_flight
    if activity.flying and not is_exempt:
        text = f"{activity.flying} is flying, so nobody could help if this goes wrong"
        raise RequestWrong(f"{text}: wait for the landing, or add --during-flight", hint="flightmode land")


# ------------------------------------------------------------------------- opening an order


def open_order(record: ReleasesRecord, order: ReleaseOrder, orderer: Orderer) -> ReleasesRecord:
    """Make this the open order.  Raises DeployBusy, and NotAllowed or NoEarlierRelease for a deputy's rollback."""
    running = record.order
    if running is not None and not gives_way(running, order.request, orderer):
        raise DeployBusy(f"{running.by} has ordered a {running.request.kind}, which has not ended")
    if orderer is Orderer.DEPUTY and order.request.kind is OrderKind.ROLLBACK:
        release = find_deputy_rollback(record)
        if order.request.release not in ("", release):
            raise NotAllowed(f"a deputy may only go back to {release}")
        order = replace(order, request=replace(order.request, release=release))
    return _replace_order(record, replace(order, request=aim_rollback(record, order.request)))


def gives_way(running: ReleaseOrder, request: OrderRequest, orderer: Orderer) -> bool:
    """Whether this request interrupts the open order.

    A catch-up may be failing repeatedly, and any order may be the repair.  The steward orders another catch-up
    afterwards, if a machine still needs it.  And no order may keep the owner from rolling back.
    """
    if running.request.kind is OrderKind.CATCH_UP:
        return True
    if orderer is not Orderer.OWNER or request.kind is not OrderKind.ROLLBACK:
        return False
    if running.request.kind in (OrderKind.DEPLOY, OrderKind.RESTART):
        return True
    # The open order is a rollback too, but it may be waiting for a machine that this one leaves out.
    return not set(request.without) <= set(running.request.without)


def aim_rollback(record: ReleasesRecord, request: OrderRequest) -> OrderRequest:
    """Choose the release of a rollback that interrupts an open order, so that it doesn't go back too far.

    It keeps the target of a rollback or a trial.  For a deploy or a restart, it chooses the release from before that.
    A release that the user has chosen stays.
    """
    running = record.order
    if request.kind is not OrderKind.ROLLBACK or running is None or running.request.kind is OrderKind.CATCH_UP:
        return request
    if request.is_chosen:
        return request
    if running.request.kind in _ROLLBACK_KINDS:
        earlier = running.request
        return replace(request, release=earlier.release, gives_up=earlier.gives_up, is_chosen=earlier.is_chosen)
    wanted = "" if record.deploys is None else record.deploys.good
    return replace(request, release=running.previous if running.has_begun else wanted, gives_up=True)


def _replace_order(record: ReleasesRecord, order: ReleaseOrder) -> ReleasesRecord:
    """Make this the open order, and close any other with an error."""
    running = record.order
    if running is not None:
        text = f"the {running.request.kind} has given way to a {order.request.kind}, which {order.by} has ordered"
        is_catch_up = running.request.kind is OrderKind.CATCH_UP
        failure = DeployBusy(text) if is_catch_up else DeployUnfinished(text, hint="flightmode status")
        record = fail_order(record, failure, order.wall_s)
        if not order.holders or running.node in order.holders:
            # That node stops the old conductor before it starts the new one.
            order = replace(order, node=running.node)
    return replace(record, order=order, catch_up=None)


def find_deputy_rollback(record: ReleasesRecord) -> str:
    """Return the one release to which a deputy may go back.  Raises NotAllowed, NoEarlierRelease."""
    deploys = record.deploys
    if deploys is None or not deploys.good:
        raise NoEarlierRelease("the cluster knows no earlier release")
    if deploys.is_rollback:
        return deploys.target
    if deploys.target not in ("", deploys.good):
        # A deploy was interrupted.
        return deploys.good
    if record.deployed != deploys.good:
        raise NotAllowed(f"a rollback has already gone back to {deploys.good}. Only the owner may go further")
    if len(deploys.history) < 2:
        raise NoEarlierRelease(f"there is no earlier release: {deploys.good} is the oldest one")
    return deploys.history[-2]


def describe_order(record: ReleasesRecord) -> str:
    """Say what the open order does, for the audit log.  The first word is its kind."""
    assert record.order is not None
    request = record.order.request
    if request.kind is OrderKind.RESTART:
        names = {WEB_SERVER: "the web server", ALL_PROCESSES: "the web server and the workers"}
        return f"restart {names.get(request.process, request.process)}"
    if request.kind is OrderKind.DEPLOY:
        return f"deploy {request.release}"
    if request.kind is OrderKind.CATCH_UP:
        return f"catch-up because {request.reason}"
    origin = f" from {record.deploys.good}" if record.deploys and record.deploys.good else ""
    destination = f" to {request.release}" if request.release else ""
    return f"{request.kind}{origin}{destination}"


# ------------------------------------------------------------------------- closing an order


def fail_order(record: ReleasesRecord, failure: FlightmodeError, wall_s: float) -> ReleasesRecord:
    """Close the open order with this error."""
    assert record.order is not None
    error = OrderError(failure.code, failure.message, failure.hint_text)
    return end_order(record, OrderOutcome(record.order, wall_s, error=error))


def end_order(record: ReleasesRecord, outcome: OrderOutcome) -> ReleasesRecord:
    """Close the open order with this outcome.  The outcome of any other order changes nothing.

    `record.deploys` must already say what the order has done.
    """
    request = outcome.order.request
    if record.order is None or record.order.request.id != request.id:
        return record
    if request.kind in (OrderKind.DEPLOY, OrderKind.ROLLBACK) and outcome.result is not None:
        record = replace(record, return_watch=None)
    outcomes = (*record.outcomes, replace(outcome, order=_drop_settings(outcome.order)))
    outcomes = _trim_outcomes(outcomes, () if record.deploys is None else record.deploys.history)
    deployed = _find_deployed_release(record, request)
    return replace(record, order=None, outcomes=outcomes, deployed=deployed, watch=_continue_watch(record, outcome))


def _continue_watch(record: ReleasesRecord, outcome: OrderOutcome) -> ReleaseWatch | None:
    """Return the watch after this order.  A trial for slow pages or tasks must not use up the one for errors."""
    watch = record.watch
    kind = outcome.order.request.kind
    if watch is None or kind is OrderKind.CATCH_UP:
        return watch
    watch = replace(watch, started_wall_s=outcome.wall_s)
    suspicion = watch.suspicion
    if kind is not OrderKind.TRIAL or suspicion is None or suspicion.symptom is Symptom.ERRORS:
        return watch
    if record.deploys is None or record.deploys.target or record.deploys.good != watch.release:
        return watch
    tried_symptoms = tuple(dict.fromkeys((*watch.tried_symptoms, suspicion.symptom)))
    awaits_repeat = watch.verdict is not None and watch.verdict.needs_repeat
    return replace(watch, has_tried=False, verdict=None, tried_symptoms=tried_symptoms, awaits_repeat=awaits_repeat)


def _trim_outcomes(outcomes: tuple[OrderOutcome, ...], history: Collection[str]) -> tuple[OrderOutcome, ...]:
    """Drop the oldest outcomes.  Keep few catch-ups, and always the last trial and each kept release's deploy."""
    catch_ups = [outcome for outcome in outcomes if outcome.order.request.kind is OrderKind.CATCH_UP]
    trials = [outcome for outcome in outcomes if outcome.order.request.kind is OrderKind.TRIAL]
    kept = [outcome for outcome in outcomes if outcome not in catch_ups[:-_KEPT_CATCH_UPS]]
    # Even a failed deploy may leave a kept release.  If a release has both outcomes, keep the success.
    deploys = {
        outcome.order.request.release: outcome
        for outcome in sorted(outcomes, key=lambda outcome: outcome.result is not None)
        if outcome.order.request.kind is OrderKind.DEPLOY
    }
    lasting = [*trials[-1:], *(outcome for release, outcome in deploys.items() if release in history)]
    while len(kept) > KEPT_OUTCOMES:
        kept.remove(next(outcome for outcome in kept if outcome not in lasting))
    return tuple(kept)


def _find_deployed_release(record: ReleasesRecord, ended: OrderRequest) -> str | None:
    """Return the new value of `record.deployed`, after this order has ended."""
    if record.deploys is None:
        return record.deployed
    if ended.kind is OrderKind.DEPLOY and ended.release == record.deploys.good:
        return ended.release
    if record.deployed is not None:
        return record.deployed
    # This was the first order to read the machines, as after an upgrade.
    return "" if ended.kind is OrderKind.ROLLBACK else record.deploys.good


# ------------------------------------------------------------------------- trials


def may_have_trial(record: ReleasesRecord, wall_s: float) -> bool:
    """Whether the wanted release is being watched, and no change is open or unfinished."""
    if record.order is not None and record.order.request.kind is not OrderKind.CATCH_UP:
        return False
    if record.watch is None or record.deploys is None or record.deploys.target not in ("", record.deploys.good):
        return False
    return record.watch.release == record.deploys.good and is_watched(record.watch, wall_s)


def open_trial(
    record: ReleasesRecord, suspicion: Suspicion, *, order_id: str, by: str, wall_s: float
) -> ReleasesRecord:
    """Order a trial of the watched release.  `may_have_trial` must hold."""
    assert record.watch is not None
    request = OrderRequest(order_id, OrderKind.TRIAL, record.watch.previous, reason=suspicion.reason)
    tried = replace(record, watch=replace(record.watch, has_tried=True, suspicion=suspicion, awaits_repeat=False))
    return _replace_order(watch_return(tried, record.watch, wall_s), ReleaseOrder(request, by, wall_s))


def watch_return(record: ReleasesRecord, watch: ReleaseWatch, wall_s: float) -> ReleasesRecord:
    """Prepare to watch the previous release.  If that is known to fail, keep the watch and so its alarm."""
    existing_watch = record.return_watch
    if existing_watch is not None and existing_watch.harm and existing_watch.previous == watch.previous:
        return record
    return replace(record, return_watch=begin_return_watch(watch, wall_s))


def has_unfinished_trial(record: ReleasesRecord, deploys: DeployRecord) -> bool:
    """Whether an interrupted trial has left the open change in `deploys`, and no rollback has taken it over."""
    rollback_kinds = [
        outcome.order.request.kind for outcome in record.outcomes if outcome.order.request.kind in _ROLLBACK_KINDS
    ]
    if rollback_kinds[-1:] != [OrderKind.TRIAL] or record.watch is None or not record.watch.has_tried:
        return False
    is_trial_change = (deploys.good, deploys.target) == (record.watch.release, record.watch.previous)
    return deploys.is_rollback and is_trial_change


def close_trial(record: ReleasesRecord, deploys: DeployRecord) -> DeployRecord:
    """End an unfinished trial's change.  The previous release is wanted only if it was seen to do better."""
    verdict = None if record.watch is None else record.watch.verdict
    history = deploys.history
    if verdict is not None and verdict.is_better:
        history = history[: history.index(deploys.target) + 1]
    return replace(deploys, history=history, target="", is_rollback=False, attempt="")


# ------------------------------------------------------------------------- redacting the record


def hide_settings(record: ReleasesRecord) -> ReleasesRecord:
    """Return the record without the owner's commands and digests, which may reveal a password."""
    order = None if record.order is None else _drop_settings(record.order)
    return replace(record, order=order, settings={}, provisioned={})


def _drop_settings(order: ReleaseOrder) -> ReleaseOrder:
    return replace(order, request=replace(order.request, settings={}, owner_files=None))


def hide_output(record: ReleasesRecord) -> ReleasesRecord:
    """Return the record without what the application has printed, which may be its data or its secrets."""
    return replace(record, outcomes=tuple(map(_drop_output, record.outcomes)))


def _drop_output(outcome: OrderOutcome) -> OrderOutcome:
    result = None if outcome.result is None else replace(outcome.result, warnings=())
    error = None if outcome.error is None else OrderError(outcome.error.code, summarize_error(outcome.error))
    return replace(outcome, result=result, error=error)


def summarize_error(error: OrderError) -> str:
    """Return what has failed, without a machine's output: the first line, or its text before the cause."""
    first_line = error.message.partition("\n")[0]
    if error.code in (BuildFailed.code, MigrationFailed.code):
        return first_line.partition(":")[0]
    return first_line.removesuffix(":")
