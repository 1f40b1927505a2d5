"""Undoes the signal settings that a process has inherited.  Every entry point calls this first.

Ignored and blocked signals pass through `fork` and `exec`.  A script's background job ignores
SIGINT and SIGQUIT, so nothing that it starts could be stopped with them.  With SIGCHLD ignored, the
kernel discards the exit status of each child, and Python then reports 0.
"""

import signal
from typing import Final

_KEPT: Final = frozenset(
    (
        # This is `nohup`: the user wants the command and its children to outlive the terminal.
        signal.SIGHUP,
        # Python ignores these itself, and `subprocess` restores them for its children.
        signal.SIGPIPE,
        signal.SIGXFSZ,
        # A shell ignores these in `$(…)`, where it could not continue a stopped command.
        signal.SIGTSTP,
        signal.SIGTTIN,
        signal.SIGTTOU,
    )
)


def reset_signals() -> None:
    """Give ignored signals their default action, and unblock all.  Call it before any thread."""
    for number in signal.valid_signals() - _KEPT:
        if signal.getsignal(number) is signal.SIG_IGN:
            is_interrupt = number == signal.SIGINT
            signal.signal(number, signal.default_int_handler if is_interrupt else signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
