"""Keeps the clusters of tests green after the end of life of their PostgreSQL or their system.

A test of a rule gives it a date.  A real cluster can't get one: the steward, the API and the commands each
judge by their own clock, also those of a released commit during an upgrade.  But all of them judge what the
stewards publish.  So a test's steward starts with `sitecustomize.py`, and publishes nothing that ages.
"""

from pathlib import Path
from typing import Final

DIRECTORY: Final = Path(__file__).parent
"""Belongs in the PYTHONPATH of a steward on this machine."""
RELEASED_SWITCH: Final = "FLIGHTMODE_AGELESS"
"""With the value 1, it has the same effect in 0.3.0 and ce759504."""
_ON_HOSTS: Final = "usr/local/lib/ageless"


def render_host_files() -> dict[str, str]:
    """Return the files that do the same on a host, by their paths below its root."""
    drop_in = f"[Service]\nEnvironment=PYTHONPATH=/{_ON_HOSTS} {RELEASED_SWITCH}=1\n"
    return {
        f"{_ON_HOSTS}/sitecustomize.py": (DIRECTORY / "sitecustomize.py").read_text(),
        # Outside /etc, where tests look for what Flightmode has left behind.
        "usr/local/lib/systemd/system/flightmode-steward.service.d/ageless.conf": drop_in,
    }
