"""[jobs.NAME] of flightmode.toml: commands that run on a schedule, on one machine."""

from pydantic import Field

from flightmode.config.section import Section, seconds_field
from flightmode.config.string_patterns import LINE, ZONE


class JobSettings(Section):
    """A command that runs on a schedule, on one of the application's machines."""

    schedule: str = Field(
        max_length=200,
        pattern=LINE,
        description="When it is due, as in a crontab: minute, hour, day of the month, month, day "
        'of the week. "30 4 * * *" is every day at 04:30.',
    )
    command: str = Field(
        pattern=LINE, description="The shell command. It runs like `app.command`, in the current release."
    )
    time_zone: str = Field(default="UTC", pattern=ZONE, description="The schedule's time zone, like Europe/Berlin.")
    timeout_s: float = seconds_field(3600.0, 1, 604_800, "How long a run may take before it is stopped.")
    late_s: float = seconds_field(
        3600.0, 30, 604_800, "How late a run may start, as after an outage. Later, it is missed."
    )
    repeat_if_cut_off: bool = Field(
        default=False,
        description="Whether it is safe to run the command again after it has done a part of its "
        "work, or all of it. If so, a run whose machine is lost is repeated.",
    )
