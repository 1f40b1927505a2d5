"""The process that `flightmode proxy` becomes.  It receives its settings from that command."""

import logging
import sys
from contextlib import suppress
from functools import partial
from pathlib import Path

from flightmode.daemon.proxy_launch import load_launch, read_config_in_child
from flightmode.daemon.skip_public_authorities import hide_public_authorities
from flightmode.daemon.skip_rich_import import hide_rich_module
from flightmode.signals import reset_signals


def main() -> None:
    """Run the proxy until it is stopped.  Errors are reported as for any other verb."""
    launch = load_launch(sys.argv[1])
    sys.argv, sys.orig_argv = launch.argv, launch.orig_argv
    # Set the process name for `pgrep flightmode`. If that fails, it keeps Python's name.
    with suppress(OSError):
        Path("/proc/self/comm").write_text("flightmode")
    try:
        with hide_rich_module(), hide_public_authorities():
            from flightmode import _native
            from flightmode.daemon.proxy import run_proxy
            from flightmode.daemon.startup.json_logging import configure_json_logging

        configure_json_logging(logging.DEBUG if launch.debug else logging.INFO)
        _native.log_to_stderr("debug" if launch.debug else "info")
        run_proxy(launch.config, partial(read_config_in_child, launch), launch.places, take_over=launch.take_over)
    except Exception as failure:
        # Imported here, so that a healthy proxy does not load the command line.
        from flightmode.cli.main import exit_with_error

        exit_with_error(failure, launch.argv[1:])


if __name__ == "__main__":
    reset_signals()
    main()
