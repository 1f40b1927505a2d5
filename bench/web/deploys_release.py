"""Prepares a checkout's release for the hosts of `deploys.py`.

It runs in that checkout's Python, so it imports only what old commits have too.
"""

import json
import sys
from pathlib import Path

from bench.harness.other_checkout import require_code_of
from hosts.installation import installation
from hosts.release_layer import release_layer


def main(image: Path, into: Path) -> None:
    """Write the paths of the installation and of its layer for that image."""
    require_code_of(Path.cwd())
    installed = installation()
    into.write_text(json.dumps([installed.home, installed.downloads, release_layer(installed, image)], default=str))


if __name__ == "__main__":
    main(*map(Path, sys.argv[1:]))
