"""The process that `flightmode steward` becomes. It receives its settings from that command."""

import sys
from contextlib import suppress
from pathlib import Path

from flightmode.daemon.reexec import handed
from flightmode.daemon.skip_rich import colourless
from flightmode.signals import reset_signals


def main() -> None:
    """Run the steward until it is stopped.  Errors are reported as for any other verb."""
    settings, *words = sys.argv[1:]
    # Set the process name for `pgrep flightmode`. If that fails, it keeps Python's name.
    with suppress(OSError):
        Path("/proc/self/comm").write_text("flightmode")
    try:
        config, node = handed(settings)
        with colourless():
            from flightmode.daemon.log import log_as_json
            from flightmode.daemon.steward import run_steward

        log_as_json()
        run_steward(config, node)
    except Exception as failure:
        # Imported here, so that a healthy steward does not load the command line.
        from flightmode.cli.main import fail

        fail(failure, words)


if __name__ == "__main__":
    reset_signals()
    main()
