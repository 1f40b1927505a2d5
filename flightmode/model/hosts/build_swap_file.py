"""The swap file that a small host has while it compiles.  `provision` makes it, and the agent must not count it."""

from typing import Final

SWAP_FILE: Final = "/var/cache/flightmode-build.swap"
SWAP_MB: Final = 512
