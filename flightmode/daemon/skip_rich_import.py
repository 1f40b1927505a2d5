"""Keeps structlog from importing rich in long-running programs."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def hide_rich_module() -> Iterator[None]:
    """Hide rich while structlog is imported.

    It would cost 3 MB in a process that only logs JSON.
    """
    if "rich" in sys.modules:
        yield
        return
    sys.modules["rich"] = None  # type: ignore[assignment]
    try:
        yield
    finally:
        del sys.modules["rich"]
