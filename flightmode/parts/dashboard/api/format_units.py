"""Formats sizes and short times for the page."""


def format_size(count: float) -> str:
    """Return a text like 0 B, 12 kB or 1.5 GB."""
    for unit in ("B", "kB", "MB", "GB"):
        if count < 999.5:
            return f"{count:.{0 if count >= 10 or unit == 'B' else 1}f} {unit}"
        count /= 1000
    return f"{count:.1f} TB"


def format_short_time(seconds: float) -> str:
    """Return a text like 0.25 ms, 12 ms or 1.5 s."""
    if seconds >= 0.9995:
        return f"{seconds:.1f} s"
    return f"{seconds * 1000:.{0 if seconds >= 0.01 else 2}f} ms"
