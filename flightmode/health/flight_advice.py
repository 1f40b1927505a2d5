"""The lines of `preflight` that are never a NO-GO.  Pure."""

from collections.abc import Iterator, Mapping
from typing import Any

from flightmode.health.finding import Finding, advise, confirm
from flightmode.health.finding_codes import WitnessLacksWal
from flightmode.health.reported_facts import ReportedFacts
from flightmode.model.backups.deletion_protection_report import BackupsDestroyable, describe_verdict
from flightmode.model.monitoring.status import Status
from flightmode.model.text.plural import format_count


def advise_on_witness_wal(status: Status) -> Iterator[Finding]:
    """Yield the witness's lag unless a finding names it, and the advice to let commits wait for it."""
    wal = status.witness_wal
    if wal is None:
        return
    if all(each.code != WitnessLacksWal.code for each in status.findings):
        if wal.lag_bytes is None:
            text = f"it is unknown how much WAL {wal.witness} lacks"
            yield advise(text, WitnessLacksWal.hint)
        else:
            yield confirm(f"the WAL on {wal.witness} is {format_count(wal.lag_bytes, 'byte')} behind")
    if not wal.wait_in_solo:
        text = (
            "while the standby is away, commits are acknowledged on one disk: set [witness] wait_in_solo = true. "
            f"In that time, each commit then takes a round trip to {wal.witness} longer"
        )
        yield advise(f"{text}: {_describe_round_trips(status, wal.witness)}", "flightmode explain wait-for-the-witness")


def _describe_round_trips(status: Status, witness: str) -> str:
    """Name each database node's, because any of them may be the one that is left."""
    measured = ((each.name, each.round_trips_ms.get(witness)) for each in status.nodes if each.heard)
    told = [f"{ms or 'under 1'} ms from {name}" for name, ms in measured if ms is not None]
    return ", ".join(told) or "it is not measured yet"


def check_stolen_key_risk(backups: Mapping[str, Any] | None) -> tuple[Finding, ...]:
    """Judge an answer of GET /backups, if there is a backup."""
    if backups is None or backups["newest_wall_s"] is None:
        return ()
    answer = next((x for x in BackupsDestroyable if x == backups.get("destroyable")), BackupsDestroyable.UNKNOWN)
    risk = judge_key_risk(answer, backups.get("destroyable_reason", "its daily test has not reported"))
    return (
        risk,
        *advise_on_old_versions(backups.get("keeps_versions_forever")),
        *advise_on_old_versions(backups.get("second_keeps_versions_forever"), "the bucket of [backup.second]"),
    )


def advise_on_old_versions(keeps_versions_forever: bool | None, bucket: str = "the bucket") -> Iterator[Finding]:
    """Warn of a bucket that only grows.  A key that may not read the lifecycle rules is no reason to warn."""
    if keeps_versions_forever:
        text = (
            f"{bucket} never deletes old versions, so you pay for every expired backup for ever: "
            "add a lifecycle rule for noncurrent versions"
        )
        yield advise(text, "flightmode explain protect-the-backups")


def judge_key_risk(answer: BackupsDestroyable, reason: str) -> Finding:
    """It only advises: an unprotected storage is no worse during a flight than on any other day."""
    text = describe_verdict(answer, reason)
    return confirm(text) if answer is BackupsDestroyable.NO else advise(text, "flightmode explain protect-the-backups")


def advise_on_secret_access(facts: ReportedFacts) -> Iterator[Finding]:
    """Yield the lines `users`.  None is a NO-GO, because a failover works all the same."""
    for name in facts.databases:
        if name in facts.readings and facts.readings[name].lacks_landlock:
            text = (
                f"the kernel of {name} has no Landlock, so a restored server or pg_rewind could "
                "read the node's secrets: boot the kernel of Debian or Ubuntu"
            )
            yield advise(text, "flightmode explain shield-the-secrets")


def advise_on_api_exposure(*, has_token: bool, is_public: bool) -> Iterator[Finding]:
    """Yield the lines `api`.  None is a NO-GO, because a script or a monitor may need them."""
    if has_token:
        text = "the API's token alone can order a failover that loses data: set api.token = false"
        yield advise(text, "flightmode explain close-the-api")
    if is_public:
        text = "the API shows its status without authentication: set api.public_status = false"
        yield advise(text, "flightmode explain close-the-api")
