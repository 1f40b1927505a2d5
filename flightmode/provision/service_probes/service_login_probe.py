"""The command that tries secrets at the nodes' ports, and what its answers mean.

It runs on a database node, because the firewall closes most of these ports to the operator.  It
needs only Python's own library, and gets the secrets on its input.
"""

import inspect
import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from enum import StrEnum
from typing import Final

from flightmode.model.hosts.host_process_releases import RELEASE_PYTHON
from flightmode.provision.service_probes import try_service_logins
from flightmode.shell_template import sh

PROGRAM: Final = inspect.getsource(try_service_logins)
COMMAND: Final = sh(t"{RELEASE_PYTHON:raw} -I -c {PROGRAM}")


class PortProtocol(StrEnum):
    """What a port speaks."""

    HTTP = "http"
    CACHE = "cache"
    HEARTBEAT = "heartbeat"


@dataclass(frozen=True, slots=True)
class LoginProbe:
    """One attempt to get in."""

    protocol: PortProtocol
    host: str
    port: int
    request: str
    trusted: str = ""
    """The CAs of the server, in PEM.  Empty: no TLS."""
    identity: str = ""
    """The client's certificate and key, in PEM."""
    within_s: float = 15.0


def encode_probes(probes: Sequence[LoginProbe]) -> bytes:
    """Return the program's input."""
    return json.dumps([asdict(each) for each in probes]).encode()


def was_login_accepted(protocol: PortProtocol, answer: str) -> bool | None:
    """Whether the answer shows that the probe got in.  None: it shows nothing."""
    match protocol, answer.split()[:2]:
        case PortProtocol.HEARTBEAT, ["silent"]:
            # An agent never answers.  It hangs up on a wrong signature.
            return True
        case PortProtocol.HEARTBEAT | PortProtocol.HTTP, ["closed"]:
            return False
        case PortProtocol.HTTP, [version, status] if version.startswith("HTTP/"):
            return {"200": True, "401": False, "403": False}.get(status)
        case PortProtocol.CACHE, [word, *_]:
            return {"+OK": True, "-WRONGPASS": False}.get(word)
        case _:
            return None
