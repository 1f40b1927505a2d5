"""The names by which HAProxy and the controller reach the scheduler.  `rust/scheduler/src/main.rs` describes it."""

from typing import Final

PROGRAM: Final = "flightmode-scheduler"
"""Its only argument is the entry's run directory."""
UNIT: Final = f"{PROGRAM}.service"
SOCKET: Final = "scheduler.sock"
RETURN_SOCKET: Final = "scheduler-return.sock"
"""Where HAProxy takes back a request for which the application accepts no connection."""
HELD_UNTIL: Final = "proc.held_until"
PAUSED_UNTIL: Final = "proc.paused_until"
"""HAProxy's variables for a deploy's hold and pause.  `request_hold.py`, which can't import this, sets them."""
HEADER: Final = "X-Forwarded-Scheduler"
"""Has a request's settings, or a command for the scheduler itself.  Clients can't send it."""
