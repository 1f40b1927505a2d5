"""How programs that run for months import structlog."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def colourless() -> Iterator[None]:
    """While structlog is imported, which takes rich along where it finds it: 3 MB in each process
    that runs for months and writes JSON."""
    if "rich" in sys.modules:
        yield
        return
    sys.modules["rich"] = None  # type: ignore[assignment]
    try:
        yield
    finally:
        del sys.modules["rich"]
