"""Validates a configuration with `haproxy -c`."""

import re
from pathlib import Path
from typing import Final

from flightmode import process
from flightmode.errors import HaproxyRefuses

PROGRAM: Final = "/usr/sbin/haproxy"
_WITHIN_S: Final = 30.0
_ALERT: Final = re.compile(r"^\[ALERT\][^:]*: (?:config : )?(.*)", re.MULTILINE)


async def validate_config(path: Path, program: str = PROGRAM) -> None:
    """Run `haproxy -c`, which also loads the certificates and the page.  Raises HaproxyRefuses."""
    try:
        ended = await process.run_program((program, "-c", "-f", str(path)), {}, within_s=_WITHIN_S)
    except TimeoutError:
        raise HaproxyRefuses(f"`haproxy -c` did not end within {_WITHIN_S:g} s") from None
    except OSError as wrong:
        text = f"{program} can't be started: {wrong.strerror}"
        raise HaproxyRefuses(text, hint="sudo apt-get install haproxy") from None
    if ended.status != 0:
        alerts = _ALERT.findall(ended.complaint) or [f"`haproxy -c` exits with {ended.status}"]
        raise HaproxyRefuses(f"HAProxy refuses it: {alerts[0].strip()}")
