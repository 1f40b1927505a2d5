"""Formats a duration for people, the same way in commands, findings and alerts."""


def humanize_duration(seconds: float) -> str:
    """Return a text like 0.4 s, 12 s, 3 min, 5 h or 2 days.

    A negative duration counts as zero: it comes from two clocks that differ.
    """
    if seconds < 10:
        return f"{max(0.0, seconds):.1f} s"
    for limit, unit, one in ((120, "s", 1), (7200, "min", 60), (172800, "h", 3600)):
        if seconds < limit:
            return f"{seconds / one:.0f} {unit}"
    return f"{seconds / 86400:.0f} days"
