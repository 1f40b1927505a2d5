"""The process that `flightmode agent` becomes on a witness.  It receives its settings from that command.

So it and its API lack the command line, the settings' parser and the certificate library.  A database
node's agent keeps them: it reads flightmode.toml again, and a second start would cost its primary time.
"""

import sys
from contextlib import suppress
from pathlib import Path

from flightmode.daemon.reexec import load_passed_config
from flightmode.daemon.skip_public_authorities import hide_public_authorities
from flightmode.daemon.skip_rich_import import hide_rich_module
from flightmode.signals import reset_signals


def main() -> None:
    """Run the agent until it is stopped.  Errors are reported as for any other verb."""
    settings, *words = sys.argv[1:]
    # Set the process name for `pgrep flightmode`. If that fails, it keeps Python's name.
    with suppress(OSError):
        Path("/proc/self/comm").write_text("flightmode")
    try:
        config, node, certificate, stands_in = load_passed_config(settings)
        with hide_rich_module(), hide_public_authorities():
            from flightmode.daemon.agent import AgentSetup, fork_api, run_agent
            from flightmode.daemon.startup.json_logging import configure_json_logging

        api = fork_api(config, node)
        configure_json_logging()
        run_agent(AgentSetup(config, node, lambda: config, certificate, stands_in), api)
    except Exception as failure:
        # Imported here, so that a healthy agent does not load the command line.
        from flightmode.cli.main import exit_with_error

        exit_with_error(failure, words)


if __name__ == "__main__":
    reset_signals()
    main()
