"""Refuses `FLUSHDB` to the application while the cache's own database holds more than cached values.

Django's `cache.clear()` sends that command, and would erase a queue there.  Every queue has a
non-string key without an expiry, and a cache needs none.  Redis has no ACLs for a single database,
so the permission is revoked and granted as those keys come and go.  ACLs are not replicated: each
server checks its own keys, so a replica is ready before its promotion.
"""

import sys
import time
from collections.abc import Iterator
from typing import Final

from flightmode.model.app.cache import APP, TAKEN_TASKS
from flightmode.parts.cache.blocking_connection import BlockingCacheConnection

_EVERY_S: Final = 0.1
HOLD_S: Final = 3600.0
"""How long the refusal outlasts the last key.  Some queues have keys only while tasks wait."""

# ARGV: the cursor.  Returns the next cursor, and 1 for such a key.
_SCRIPT: Final = f"""
local page = redis.call('SCAN', ARGV[1], 'COUNT', 250)
for _, key in ipairs(page[2]) do
    -- The same cursor finds that key again.
    local is_lasting = redis.call('TYPE', key).ok ~= 'string' and redis.call('PTTL', key) == -1
    if is_lasting and not key:find('^{TAKEN_TASKS}') then return {{ARGV[1], 1}} end
end
return {{page[1], 0}}
"""


def guard_queues(connection: BlockingCacheConnection, hold_s: float = HOLD_S) -> Iterator[float]:
    """Revoke or grant `FLUSHDB` as the keys change.  Yields each pause, for ever.  Raises OSError."""
    cursor, until_s = "0", 0.0
    is_refused: bool | None = None
    while True:
        cursor, lasting_keys = connection.send_command("EVAL", _SCRIPT, "0", cursor)
        if lasting_keys == "1":
            until_s = time.monotonic() + hold_s
            if not is_refused:
                connection.send_command("ACL", "SETUSER", APP, "-flushdb")
                print("FLUSHDB is refused, because CACHE_URL holds a queue or other lasting data", file=sys.stderr)
                is_refused = True
        elif cursor == "0" and is_refused is not False and time.monotonic() >= until_s:
            connection.send_command("ACL", "SETUSER", APP, "+flushdb")
            is_refused = False
        yield _EVERY_S
