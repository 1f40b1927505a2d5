"""`dump_without_defaults` leaves the defaults out of a member's record, so all releases must agree on them."""

from collections.abc import Iterator
from dataclasses import MISSING, fields, is_dataclass
from typing import Any, get_args, get_type_hints

from flightmode.model.cluster.member import MemberRecord

AGREED = {
    "MemberRecord": {
        "()": "accepted_logins replaced round_trips warnings",
        "0": "fence_term survey_id",
        "False": "has_replayed_all knows_witness_wal parting reports_wal_end takes_up",
        "Lsn(0/0)": "oldest_wal",
        "None": "certificate_ends_wall_s readiness refused_login secrets slow_disk "
        "suspects upgrade waited_because wall_s "
        "wal_end wal_proven_in_boot witness_lacks_since_wall_s witness_wal writes_fail",
    },
    "NodeReadiness": {
        "''": "fold_case libc newer_extensions outdated_indexes sorted_otherwise",
        "()": "clients missing_libraries old_data settings witness_logs_ahead witness_timelines_ahead",
        "0": "connections connections_max",
        "1.0": "room",
        "None": "altered has_room_for_copy has_server_library inaccessible_files unreached_by",
    },
    "ReplacedDir": {"None": "expires_wall_s size_bytes"},
    "SecretsProgress": {"False": "is_renewing"},
    "TimelineHistory": {"()": "ancestors"},
    "UpgradeReport": {"None": "error"},
    "WalSendReport": {"0": "older_logs", "None": "begin problem"},
    "WitnessWalProgress": {"None": "why_one_disk"},
}
"""The fields that have each default.  Add only a new field here, and never move one.

A released field without a default must not get one: an older node could not read a record that lacks it.
"""


def list_defaults(kind: Any) -> Iterator[tuple[str, str, str]]:
    for each in fields(kind) if is_dataclass(kind) else ():
        default = each.default if each.default_factory is MISSING else each.default_factory()
        if default is not MISSING:
            yield kind.__name__, each.name, repr(default)
    for inner in get_type_hints(kind).values() if is_dataclass(kind) else get_args(kind):
        yield from list_defaults(inner)


def test_no_default_of_a_members_record_changes() -> None:
    agreed = {
        (kind, name, default)
        for kind, defaults in AGREED.items()
        for default, names in defaults.items()
        for name in names.split()
    }
    assert set(list_defaults(MemberRecord)) == agreed
