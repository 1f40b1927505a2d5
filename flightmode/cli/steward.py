"""The process that `flightmode steward` becomes. It receives its settings from that command."""

import sys
from contextlib import suppress
from pathlib import Path

from flightmode.daemon.reexec import load_passed_config
from flightmode.daemon.skip_rich_import import hide_rich_module
from flightmode.signals import reset_signals


def main() -> None:
    """Run the steward until it is stopped.  Errors are reported as for any other verb."""
    settings, *words = sys.argv[1:]
    # Set the process name for `pgrep flightmode`. If that fails, it keeps Python's name.
    with suppress(OSError):
        Path("/proc/self/comm").write_text("flightmode")
    try:
        config, node, *_ = load_passed_config(settings)
        with hide_rich_module():
            from flightmode.daemon.startup.json_logging import configure_json_logging
            from flightmode.daemon.steward import run_steward

        configure_json_logging()
        run_steward(config, node)
    except Exception as failure:
        # Imported here, so that a healthy steward does not load the command line.
        from flightmode.cli.main import exit_with_error

        exit_with_error(failure, words)


if __name__ == "__main__":
    reset_signals()
    main()
