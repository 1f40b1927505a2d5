"""Where the conductor, the runner and the proxy meet, and how long the API lets them wait."""

from typing import Final

CALL_PATH: Final = "/releases/runners/{machine}/calls"
POLL_PATH: Final = "/releases/runner/calls"
REPLY_PATH: Final = "/releases/runner/replies/{call}"
WAKE_PATH: Final = "/releases/runner/wanted"

HOLD_S: Final = 10.0
"""The API ends a waiting request after this time, with an empty body."""
REQUEST_S: Final = HOLD_S + 3.0
"""A client's time limit for such a request."""

CALL_ID_LENGTH: Final = 32
"""The API puts an id of this length before each call.  The reply names it."""
INPUT_CHUNK_BYTES: Final = 512 * 1024
OUTPUT_CHUNK_BYTES: Final = 256 * 1024
"""Smaller, because it crosses the network in a request, which must arrive within 5 seconds."""
HEADER_BYTES: Final = 1024
