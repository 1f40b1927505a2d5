"""Answers a running proxy of 49d32193 or 340ce633, after pip has replaced the package under it.

Such a proxy starts this module for each reload, and takes settings only from its own version.
It logs this answer, and goes on with the settings that it has.
"""

import sys

from flightmode.signals import reset_signals

if __name__ == "__main__":
    reset_signals()
    sys.exit("another version of Flightmode is installed now: send SIGUSR2 to start it")
