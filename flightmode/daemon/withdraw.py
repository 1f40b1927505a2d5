"""`python -m flightmode.daemon.withdraw DIRECTORY`: withdraws an entry's anycast route.

HAProxy's unit runs it when HAProxy stops.
"""

import asyncio
import sys
from pathlib import Path

from flightmode.errors import FlightmodeError
from flightmode.model.web.entry_controller_settings import SETTINGS, EntrySettings
from flightmode.parts.entry.floating.announcer import load_anycast_hook
from flightmode.signals import reset_signals
from flightmode.store import codec


async def withdraw_anycast_route(settings: EntrySettings, directory: Path) -> None:
    """Call the hook, if the site uses anycast.  Raises HookFailed."""
    hook = load_anycast_hook(settings, directory)
    if hook is not None:
        machine = next(each for each in settings.site.machines if each.name == settings.machine)
        await hook("withdraw", machine)


if __name__ == "__main__":
    reset_signals()
    home = Path(sys.argv[1])
    try:
        asyncio.run(withdraw_anycast_route(codec.load(EntrySettings, (home / SETTINGS).read_bytes()), home))
    except (FlightmodeError, OSError) as failure:
        sys.exit(str(failure))
