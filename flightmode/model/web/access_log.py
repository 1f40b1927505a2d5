"""The access log of a web entry: where it is, and what it keeps of a request."""

from dataclasses import dataclass
from typing import Final

SOCKET: Final = "access.sock"
"""The datagram socket in the run directory, on which the controller takes HAProxy's lines."""
FILE: Final = "access.log"
"""The newest file in the state directory.  The older ones end in `.1`, `.2` and so on."""


@dataclass(slots=True)
class LoggedRequest:
    """A request that has ended.  Its texts are printable ASCII, and a missing one is `-`.

    It is not frozen, because building it would then take longer than parsing the request.
    """

    worker: str
    """The process ID of HAProxy's worker."""
    number: int
    """How many requests that worker has reported before."""
    client: str
    method: str
    host: str
    path: str
    """Without the query string, and with `*` for each segment that looks like a token."""
    status: int
    """-1: the client left before it got one."""
    sent_bytes: int
    total_ms: int
    user_agent: str
