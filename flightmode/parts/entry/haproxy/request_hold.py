"""Makes this entry's requests wait, or shows them the maintenance page, while a deploy changes the schema.

A deploy sends this file to the machine, where the system's Python runs `main` as root.  So it imports only the standard
library.  A hold or a pause lasts for `LEASE_S` unless it is renewed, so it ends even if the deploy dies.

The scheduler does the holding.  Two of HAProxy's variables each contain a Unix time.  Until `HELD_UNTIL`, HAProxy sends
requests to the scheduler even if the application fails its checks.  Until `PAUSED_UNTIL`, it shows the maintenance
page.
"""

import fcntl
import json
import socket
import sys
import time
from contextlib import suppress
from pathlib import Path

HELD_UNTIL = "proc.held_until"
PAUSED_UNTIL = "proc.paused_until"
LEASE_S = 15
"""The scheduler's longest hold."""
_CHECKS_S = 4
"""How long HAProxy's checks may take to see that the application is back."""
_ANSWER_S = 3.0
_POLL_S = 0.01


def main() -> None:
    """The arguments are the entry's run directory, a file for the state, and the action.

    `hold SECONDS` and `pause SECONDS` wait that long for the running requests, and print how many are left.
    `overdue` renews a hold, and shows new requests the maintenance page.  It and `renew` do nothing after an `end`.
    """
    run_dir, state_file, action, *wait_s = sys.argv[1:]
    entry = Path(run_dir)
    with Path(state_file).open("a+", encoding="utf-8") as state:
        fcntl.flock(state, fcntl.LOCK_EX)
        state.seek(0)
        kind = choose_kind(state.read(), action)
        state.truncate(0)
        state.write(kind)
        try:
            has_entry = (kind or action == "end") and apply_hold(entry, kind)
            if wait_s:
                state.close()
                print(wait_for_requests(entry, float(wait_s[0])) if has_entry else 0)
        except (OSError, ValueError) as failure:
            sys.exit(f"the web entry does not answer: {failure}")


def choose_kind(previous: str, action: str) -> str:
    """Return the state after an action: `hold`, `overdue`, `pause`, or empty."""
    return {"renew": previous, "overdue": previous and action, "end": ""}.get(action, action)


def apply_hold(entry: Path, kind: str) -> bool:
    """Begin, renew or end that kind of hold.  Returns False if HAProxy does not run."""
    now_s = int(time.time())
    until_s = now_s + (LEASE_S if kind else 0)
    times = {HELD_UNTIL: until_s + _CHECKS_S, PAUSED_UNTIL: until_s if kind in ("pause", "overdue") else 0}
    try:
        for variable, wall_s in times.items():
            # HAProxy 2.6 calls this command experimental.
            command = f"experimental-mode on; @1 set var {variable} int({wall_s})\n"
            if refusal := _exchange(entry / "master.sock", command).strip():
                raise OSError(refusal.decode(errors="replace"))
    except (FileNotFoundError, ConnectionRefusedError):
        # No request reaches this machine.
        return False
    finally:
        if not kind:
            with suppress(OSError):
                _ask_scheduler(entry, "hold 0")
    if kind in ("hold", "overdue"):
        _ask_scheduler(entry, f"hold {LEASE_S * 1000}")
    return True


def wait_for_requests(entry: Path, within_s: float) -> int:
    """Return how many requests still run, as soon as there are none or the time is over."""
    deadline_s = time.monotonic() + within_s
    while (running := json.loads(_ask_scheduler(entry, "report"))["running"]) and time.monotonic() < deadline_s:
        time.sleep(_POLL_S)
    return int(running)


def _ask_scheduler(entry: Path, command: str) -> bytes:
    request = f"GET / HTTP/1.0\r\nX-Forwarded-Scheduler: {command}\r\n\r\n"
    return _exchange(entry / "scheduler.sock", request, ends_input=False).partition(b"\r\n\r\n")[2]


def _exchange(path: Path, request: str, *, ends_input: bool = True) -> bytes:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(_ANSWER_S)
        connection.connect(str(path))
        connection.sendall(request.encode())
        if ends_input:
            connection.shutdown(socket.SHUT_WR)
        with connection.makefile("rb") as response:
            return response.read(1024 * 1024)


if __name__ == "__main__":
    main()
