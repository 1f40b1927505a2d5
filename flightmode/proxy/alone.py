"""Runs `staging_main` under the name that version 0.1.0 uses with `python -m`."""

from flightmode.proxy.staging_main import main
from flightmode.signals import reset_signals

if __name__ == "__main__":
    reset_signals()
    main()
