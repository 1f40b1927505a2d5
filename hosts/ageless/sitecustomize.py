"""Blanks the fields that lead to FM890 to FM892, in a steward.  Python imports it from PYTHONPATH at each start."""

import sys


def _blank_fields(record_type: type, **blanks: object) -> None:
    """Give each new record of this frozen dataclass these values."""
    initialize = vars(record_type)["__init__"]

    def initialize_with_blanks(record: object, *arguments: object, **keywords: object) -> None:
        initialize(record, *arguments, **keywords)
        for name, value in blanks.items():
            object.__setattr__(record, name, value)

    record_type.__init__ = initialize_with_blanks  # type: ignore[misc]


if "steward" in sys.argv[1:2]:
    from flightmode.health.machine_load_history import MachineReadings
    from flightmode.model.traffic.app_machine_updates import AppMachineUpdates, SystemUpdates

    _blank_fields(MachineReadings, system="", postgres_major=0, due_since_wall_s=None)
    _blank_fields(SystemUpdates, system="")
    _blank_fields(AppMachineUpdates, due_since_wall_s=None)
