"""The `[uptime]` table of flightmode.toml."""

from flightmode.config.section import Section, seconds_field


class Uptime(Section):
    """The availability that you aim for."""

    target_percent: float = seconds_field(
        99.9,
        50,
        99.9999,
        "The share of each month in which customers should be served. `flightmode uptime` compares "
        "with it. 99.9 allows 44 minutes of downtime a month, or 8.8 hours a year.",
    )
