"""Says how complete the second storage is, and whether it may become the first.

Its input is an answer of GET /backups.
"""

from typing import Final

from flightmode.errors import RequestWrong
from flightmode.model.backups.second_storage import BackupsAnswer
from flightmode.model.cluster.old_sentences import says_second_takes_wal
from flightmode.model.text.format_duration import humanize_duration

_LATE_S: Final = 600.0
"""Ten times the default interval at which changes are archived."""


def describe_second_shortfall(found: BackupsAnswer) -> str | None:
    """Say what the second storage lacks of the first.  None: it has everything."""
    second = found.get("second")
    if second is None:
        return "no steward has reported on it yet"
    if (silent_s := found["wall_s"] - second["heard_wall_s"]) > _LATE_S:
        return f"no steward has reported on it for {humanize_duration(silent_s)}"
    if second["problem"] is not None:
        return str(second["problem"])
    if second["complete_wall_s"] is None or second["newest_wall_s"] is None:
        return "the history is still being copied"
    if any(each["ended_wall_s"] > (second["backup_wall_s"] or 0.0) for each in found["backups"]):
        return "the newest backup is still being copied"
    behind_s = (found["newest_wall_s"] or 0.0) - second["newest_wall_s"]
    return f"its WAL is {humanize_duration(behind_s)} behind" if behind_s > _LATE_S else None


def is_working_second_storage(found: BackupsAnswer, place: str) -> bool:
    """Whether `place` is the cluster's second storage, and takes the key that the nodes have for it."""
    second = found.get("second") or {}
    if second.get("place") != place or found["wall_s"] - second["heard_wall_s"] > _LATE_S:
        return False
    return says_second_takes_wal(second["problem"], second.get("takes_wal"))


def check_storage_change(found: BackupsAnswer, place: str) -> str | None:
    """Return a warning if `place`, as the new first storage, may lack history.

    Raises RequestWrong if waiting would avoid that.  A first storage that fails can always be left.
    """
    if found.get("place") in (None, place) or not found["spans"]:
        return None
    if (found.get("second") or {}).get("place") != place:
        return (
            "[backup] names another storage than the cluster uses, and not its second one. Earlier moments are not "
            "copied there. To change the storage without a gap: flightmode explain storage-is-gone"
        )
    if (shortfall := describe_second_shortfall(found)) is None:
        return None
    has_failed = found.get("hindrance") is not None or found["wall_s"] - (found["newest_wall_s"] or 0.0) > _LATE_S
    if has_failed:
        return f"the new first storage may lack some history: {shortfall}"
    text = (
        f"the second storage can't become the first yet: {shortfall}. Nothing was changed. Run the command "
        "again when `flightmode backup list` says that it has everything"
    )
    raise RequestWrong(text, hint="flightmode backup list")
