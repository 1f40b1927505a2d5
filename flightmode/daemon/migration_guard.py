"""`python -m flightmode.daemon.migration_guard SETTINGS COMMAND...`: runs `app.migrate` under its guard."""

import asyncio
import json
import os
import sys

from flightmode.parts.app.migration.events import GuardSettings
from flightmode.parts.app.migration.guard import MigrationGuard
from flightmode.signals import reset_signals

if __name__ == "__main__":
    reset_signals()
    guard = MigrationGuard(GuardSettings(**json.loads(sys.argv[1])), dict(os.environ))
    sys.exit(asyncio.run(guard.run(sys.argv[2:])))
