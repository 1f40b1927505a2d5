"""Runs a staging copy's proxy.

A steward of version 0.1.0 starts it as `python -m flightmode.proxy.alone SETTINGS`.  That
process ends with the steward, or when its settings file is deleted with the copy.
"""

import ctypes
import json
import signal
import sys
from pathlib import Path
from typing import Final

from flightmode import _native
from flightmode.signals import reset_signals

_PR_SET_PDEATHSIG: Final = 1
_LOOKS_EVERY_S: Final = 0.5


def start_staging_proxy(settings: str) -> _native.Proxy:
    """Start a proxy with the copy as its primary."""
    (server,) = json.loads(settings)["nodes"]
    proxy = _native.Proxy(settings)
    proxy.topology(json.dumps({"term": 1, "revision": 1, "primary": server}))
    return proxy


def log_refused_logins(proxy: _native.Proxy, within_s: float) -> None:
    """Wait for the proxy's next events, and log the logins that the copy has refused."""
    for each in json.loads(proxy.events(within_s)):
        if each["event"] == "server_refused":
            print(json.dumps(each), file=sys.stderr, flush=True)


def main() -> None:
    """Serve until the settings file is gone."""
    ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    path = Path(sys.argv[1])
    proxy = start_staging_proxy(path.read_text())
    while path.exists():
        log_refused_logins(proxy, _LOOKS_EVERY_S)
    proxy.stop()


if __name__ == "__main__":
    reset_signals()
    main()
