"""Runs the steps of a release as root, on a machine of the application.

systemd starts it when the proxy asks, and it exits when it is idle.  See `parts/app/machines/runner/`.
"""

import argparse
import asyncio
import sys
from pathlib import Path

from flightmode.config import parse_config
from flightmode.daemon.startup.json_logging import configure_json_logging
from flightmode.errors import FlightmodeError
from flightmode.parts.app.deploy.orders.runner_steps import execute_step
from flightmode.parts.app.machines.runner.serve import serve_steps
from flightmode.signals import reset_signals


def main() -> None:
    """Serve until idle."""
    parser = argparse.ArgumentParser(prog="python -m flightmode.daemon.release_runner")
    parser.add_argument("--config", type=Path, required=True)
    parser.add_argument("--machine", required=True)
    arguments = parser.parse_args()
    configure_json_logging()
    path: Path = arguments.config.absolute()
    try:
        config = parse_config(path.read_text("utf-8-sig"), base=path.parent, name=str(path))
        asyncio.run(serve_steps(config, arguments.machine, execute_step))
    except FlightmodeError as failure:
        sys.exit(failure.message)


if __name__ == "__main__":
    reset_signals()
    main()
