#!/usr/bin/env python3
"""Runs the installed proxy without its launcher: settings from a file, topology from its input.

    bench/pooling/installed_proxy.py CONFIG.json < NEWS

It ends with its input.  `FLIGHTMODE_SERVE=bench/pooling/installed_proxy.py ./dev bench proxy`
measures it in the place of the data path alone.
"""

import sys
from pathlib import Path

from flightmode import _native


def main(settings: Path) -> None:
    proxy = _native.Proxy(settings.read_text())
    for news in sys.stdin:
        proxy.topology(news)
    proxy.stop()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
