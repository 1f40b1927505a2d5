"""The lines `witness` of `preflight`.  None is a NO-GO, because a failover needs no WAL there.  Pure."""

from collections.abc import Iterator
from typing import Final

from flightmode.health.finding_codes import WitnessLacksWal
from flightmode.health.preflight import FlightCheck
from flightmode.model.plural import format_count
from flightmode.model.status import Status

_PAGE: Final = "flightmode explain wait-for-the-witness"


def advise_on_witness_wal(status: Status) -> Iterator[FlightCheck]:
    """Yield the witness's lag unless a finding names it, and the advice to let commits wait for it."""
    wal = status.witness_wal
    if wal is None:
        return
    if all(each.code != WitnessLacksWal.code for each in status.findings or ()):
        if wal.lag_bytes is None:
            text = f"it is unknown how much WAL {wal.witness} lacks"
            yield FlightCheck("witness", True, text, WitnessLacksWal.hint, advice=True)
        else:
            yield FlightCheck(
                "witness", True, f"the WAL on {wal.witness} is {format_count(wal.lag_bytes, 'byte')} behind"
            )
    if not wal.wait_in_solo:
        text = (
            "while the standby is away, commits are acknowledged on one disk: set [witness] wait_in_solo = true. "
            f"In that time, each commit then takes a round trip to {wal.witness} longer"
        )
        yield FlightCheck("witness", True, f"{text}: {_describe_round_trips(status, wal.witness)}", _PAGE, advice=True)


def _describe_round_trips(status: Status, witness: str) -> str:
    """Name each database node's, because any of them may be the one that is left."""
    measured = ((each.name, each.round_trips_ms.get(witness)) for each in status.nodes if each.heard)
    told = [f"{ms or 'under 1'} ms from {name}" for name, ms in measured if ms is not None]
    return ", ".join(told) or "it is not measured yet"
