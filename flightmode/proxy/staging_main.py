"""The process of a staging copy's proxy: `python -m flightmode.proxy.staging_main SETTINGS`.

The steward starts it.  It ends with the steward,
or when its settings file is deleted with the copy.
"""

import ctypes
import json
import signal
import sys
from pathlib import Path
from typing import Final

from flightmode import _native

_PR_SET_PDEATHSIG: Final = 1
_LOOKS_EVERY_S: Final = 0.5


def main() -> None:
    """Serve until the settings file is gone."""
    ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    path = Path(sys.argv[1])
    settings = path.read_text()
    (server,) = json.loads(settings)["nodes"]
    proxy = _native.Proxy(settings)
    proxy.topology(json.dumps({"term": 1, "revision": 1, "primary": server}))
    while path.exists():
        for each in json.loads(proxy.events(_LOOKS_EVERY_S)):
            if each["event"] == "server_refused":
                print(json.dumps(each), file=sys.stderr, flush=True)
    proxy.stop()


if __name__ == "__main__":
    main()
