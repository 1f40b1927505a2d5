"""Runs `proxy_api_check` under the name that version 0.1.0 uses with `python -m`."""

from flightmode.daemon.proxy_api_check import main
from flightmode.signals import reset_signals

if __name__ == "__main__":
    reset_signals()
    main()
