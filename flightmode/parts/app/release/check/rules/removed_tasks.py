"""Finds the Celery tasks whose calls a deploy would lose.  Pure.

During a deploy the old release still serves, while only the new release's workers take tasks.
"""

from collections.abc import Iterator, Sequence

from flightmode.parts.app.release.check.probe.facts import ReleaseFacts
from flightmode.parts.app.release.check.rules.release_findings import ReleaseFinding


def judge_removed_tasks(new: Sequence[ReleaseFacts], running: ReleaseFacts) -> Iterator[ReleaseFinding]:
    """Yield a finding if the new release lacks a task that the running one calls.

    A release that has not listed its tasks proves nothing.
    """
    listings = [facts.tasks for facts in new if facts.tasks is not None]
    removed = sorted(set(running.called_tasks).difference(*listings))
    if not listings or not removed:
        return
    yield ReleaseFinding(
        f"The running release still calls {', '.join(removed)}, which the new workers lack. Celery would discard that.",
        ("Keep the task under its old name in this release. Remove it in the next one.",),
        is_sure=True,
    )
