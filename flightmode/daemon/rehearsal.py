"""Runs `trial_start` under the name that version 0.1.0 uses with `python -m`."""

from flightmode.daemon.trial_start import main
from flightmode.signals import reset_signals

if __name__ == "__main__":
    reset_signals()
    main()
