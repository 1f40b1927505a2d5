"""Turns the proxies' reports into signals: the cluster is healthy, but clients aren't served."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final

from flightmode.alert.from_status import STOPPED, STOPS_CUSTOMERS
from flightmode.alert.signal import Level, Signal
from flightmode.errors import ClientsTurnedAway
from flightmode.model.duration import duration
from flightmode.model.plural import counted
from flightmode.model.status import Status

LONG_S: Final = 10.0
"""How long a client must wait for a server before that is reported."""
_SOME: Final = "Some of your customers have to wait a long time, or can't save anything."
_ALL_AFTER_S: Final = 30.0
"""A failover, or a switchover, is over by then."""
_SOME_AFTER_S: Final = 120.0
_ALARM_S: Final = 1800.0


def serves(status: Status) -> bool:
    """Whether the cluster itself serves.  If not, its own alarm says that customers are stopped."""
    codes = {each.code for each in status.findings or ()}
    return status.writes is not None and not codes & STOPS_CUSTOMERS


def client_signals(told: Sequence[Mapping[str, Any]]) -> Iterator[Signal]:
    """Yield a signal for each proxy whose last report shows waiting or refused clients."""
    for each in told:
        if not each["turned_away"] and each["waits_s"] < LONG_S:
            continue
        customers = _SOME if each["served"] else STOPPED
        yield Signal(
            ClientsTurnedAway.code,
            each["proxy"],
            Level.WARNING if each["served"] else Level.ALARM,
            customers,
            _cause(each),
            "flightmode explain FM975",
            after_s=_SOME_AFTER_S if each["served"] else _ALL_AFTER_S,
            alarm_after_s=_ALARM_S if each["served"] else 0.0,
        )


def _cause(each: Mapping[str, Any]) -> str:
    found = []
    if each["waits_s"] >= LONG_S:
        found.append(f"a client has waited for {duration(each['waits_s'])}")
    if each["turned_away"]:
        clients = counted(each["turned_away"], "client was", "clients were")
        found.append(f"{clients} turned away within a minute")
    why = f": {each['why']}" if each["why"] else ""
    what = " and ".join(found)
    return f"The cluster is healthy, but at the proxy on {each['proxy']} {what}{why}."


def newest(told: Collection[Mapping[str, Any]]) -> Sequence[Mapping[str, Any]]:
    """Keep the newest report of each proxy.  A proxy reports to whichever node answers."""
    by_age = sorted(told, key=lambda each: float(each["ago_s"]), reverse=True)
    return tuple({each["proxy"]: each for each in by_age}.values())
