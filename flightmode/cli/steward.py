"""The process that `flightmode steward` becomes. It receives its settings from that command."""

import sys
from contextlib import suppress
from pathlib import Path

from flightmode.daemon.reexec import handed
from flightmode.daemon.skip_rich import colourless


def main() -> None:
    """Be the steward until it is told to end.  Fails as every verb does."""
    settings, *words = sys.argv[1:]
    # For `pgrep flightmode`; where that can't be written it is Python's name.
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
        # Imported here: a steward that does not fail has no use for it.
        from flightmode.cli.main import fail

        fail(failure, words)


if __name__ == "__main__":
    main()
