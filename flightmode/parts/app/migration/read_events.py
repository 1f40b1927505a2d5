"""Waits a few seconds for a guard's events file to grow, and prints its new bytes.

A deploy sends this file to the machine, where the system's Python runs `main`.  So it imports only the standard
library.
"""

import sys
import time
from pathlib import Path

_WITHIN_S = 3.0
_POLL_S = 0.01
_MOST_BYTES = 65536


def main() -> None:
    """The arguments are the file, and the number of its bytes that the deploy has."""
    events = Path(sys.argv[1])
    offset = int(sys.argv[2])
    deadline_s = time.monotonic() + _WITHIN_S
    while not events.exists() or events.stat().st_size <= offset:
        if time.monotonic() >= deadline_s:
            return
        time.sleep(_POLL_S)
    with events.open("rb") as file:
        file.seek(offset)
        sys.stdout.buffer.write(file.read(_MOST_BYTES))


if __name__ == "__main__":
    main()
