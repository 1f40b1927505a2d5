"""Builds a status from the keys that a test cares about."""

from collections.abc import Mapping

from flightmode.model.monitoring.status import FullStatus
from flightmode.store import codec


def status_of(keys: Mapping[str, object]) -> FullStatus:
    return codec.from_data(FullStatus, dict(keys))
