"""Lists the releases with their deploys and rollbacks, and finds the one that a user has named.  Pure."""

from dataclasses import dataclass
from typing import Final, Literal

from flightmode.errors import NoEarlierRelease
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.model.app.releases import OrderKind, OrderOutcome, ReleaseOrder, ReleasesRecord
from flightmode.parts.app.deploy.rules.orders import summarize_error

_CHANGES_OF_RELEASE: Final = (OrderKind.DEPLOY, OrderKind.ROLLBACK, OrderKind.TRIAL)
_SHORTEST_START: Final = 4
"""As in git.  With other tools, `rollback 2` counts steps or revisions, and here a commit may begin with 2."""


@dataclass(frozen=True, slots=True)
class ReleaseListEntry:
    """One deploy or rollback.  Its fields are the keys of `flightmode releases --json`."""

    release: str
    state: Literal["current", "kept"] | None
    """None if the machines no longer have this release."""
    action: str = OrderKind.DEPLOY.value
    by: str | None = None
    """None for a deploy of which the cluster has no order, such as one over SSH."""
    wall_s: float | None = None
    outcome: Literal["running", "unfinished", "succeeded", "failed", "unknown"] = "unknown"
    code: str | None = None
    cause: str | None = None


def find_kept_release(record: DeployRecord, typed: str) -> str:
    """Return the one kept release whose name is `typed`, or begins with it.  Raises NoEarlierRelease."""
    # A release is named after the first 12 digits of its commit, and a user may paste all of them.
    start = typed[:12] if len(typed) > 12 and typed.isalnum() else typed
    if typed in record.history:
        return typed
    matches = [name for name in record.history if name.startswith(start) and len(start) >= _SHORTEST_START]
    if len(matches) == 1:
        return matches[0]
    if matches:
        text = f"several releases begin with {start!r}: {', '.join(reversed(matches))}"
    else:
        kept = ", ".join(reversed(record.history)) or "none"
        text = f"the machines keep no release {typed[:80]!r}. They have: {kept}.\n"
        text += f"Give at least {_SHORTEST_START} characters of a name, or use `flightmode deploy --commit`."
    raise NoEarlierRelease(text, hint="flightmode releases", changed_nothing=True)


def list_releases(record: ReleasesRecord) -> list[ReleaseListEntry]:
    """Return the recorded deploys and rollbacks, newest first.  Kept releases without a record come last."""
    deploys = record.deploys or DeployRecord()
    entries = []
    if record.order is not None and record.order.request.kind in _CHANGES_OF_RELEASE:
        entries.append(_describe_order(deploys, record.order, None))
    for outcome in reversed(record.outcomes):
        if outcome.order.request.kind in _CHANGES_OF_RELEASE:
            entries.append(_describe_order(deploys, outcome.order, outcome))
    listed = {entry.release for entry in entries}
    if deploys.target not in ("", deploys.good, *listed):
        action = OrderKind.ROLLBACK if deploys.is_rollback else OrderKind.DEPLOY
        state = _find_state(deploys, deploys.target)
        entries.insert(0, ReleaseListEntry(deploys.target, state, action.value, outcome="unfinished"))
        listed.add(deploys.target)
    unlisted = (release for release in reversed(deploys.history) if release not in listed)
    return [*entries, *(ReleaseListEntry(release, _find_state(deploys, release)) for release in unlisted)]


def _describe_order(deploys: DeployRecord, order: ReleaseOrder, outcome: OrderOutcome | None) -> ReleaseListEntry:
    request = order.request
    error = None if outcome is None else outcome.error
    return ReleaseListEntry(
        request.release,
        _find_state(deploys, request.release),
        "automatic rollback" if request.kind is OrderKind.TRIAL else request.kind.value,
        order.by,
        order.wall_s,
        "running" if outcome is None else "succeeded" if error is None else "failed",
        None if error is None else error.code,
        None if error is None else summarize_error(error),
    )


def _find_state(deploys: DeployRecord, release: str) -> Literal["current", "kept"] | None:
    if release not in deploys.history:
        return None
    return "current" if release == deploys.good else "kept"
