"""Checks whether another node's member record is still current."""

from flightmode.model.cluster.view import View


def is_member_fresh(view: View, name: str) -> bool:
    """Whether the member's record has changed within `member_fresh_s`, by our own clock."""
    seen = next((s for s in view.store.members if s.member.name == name), None)
    return seen is not None and view.now_s - seen.changed_s <= view.policy.member_fresh_s
