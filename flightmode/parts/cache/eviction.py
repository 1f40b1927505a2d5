"""Makes room in the cache's server, and never drops a key of a queue.

Redis can't do that: `allkeys-*` drops queues, and `volatile-*` drops RQ's jobs and Celery's results
and chords, which expire.  So the server runs with `noeviction`, and the script below evicts.  It
runs inside the server, so no key changes before its deletion, and writers wait for it.
"""

from collections.abc import Iterator
from typing import Final

from flightmode.model.app.cache import EVICTS_ABOVE, QUEUE_DATABASE
from flightmode.parts.cache.blocking_connection import BlockingCacheConnection

QUEUE_PREFIXES: Final = ("rq:", "redbeat:", "arq:", "saq:", "dramatiq:", "huey.", "bull:", "django_q:")
"""The beginnings of the keys of RQ, of Celery's scheduler RedBeat, and of other task queues."""
QUEUE_WORDS: Final = ("_kombu.", "unacked", "celery-task-meta-", "celery-taskset-meta-", "chord-unlock-")
"""Parts of the keys of Celery, whose `global_keyprefix` may precede them."""

_EVERY_S: Final = 0.02
_IDLE_S: Final = 0.1
"""The pause after a round that found nothing to evict, or a nearly empty server."""


def _format_lua_list(texts: tuple[str, ...]) -> str:
    return "{" + ", ".join(f"'{each}'" for each in texts) + "}"


IS_OF_QUEUE: Final = f"""
local prefixes, words = {_format_lua_list(QUEUE_PREFIXES)}, {_format_lua_list(QUEUE_WORDS)}

local function is_of_queue(key)
    for _, prefix in ipairs(prefixes) do
        if key:sub(1, #prefix) == prefix then return true end
    end
    for _, word in ipairs(words) do
        if key:find(word, 1, true) then return true end
    end
    local kind = redis.call('TYPE', key).ok
    return kind == 'list' or kind == 'stream'
end
"""
"""Defines a Lua function that knows a queue's key by its name or its type."""

# ARGV: `allkeys` or `volatile`; the order.  Returns how many keys it dropped, or -1 for idle.
_SCRIPT: Final = f"""{IS_OF_QUEUE}
local function count_excess_bytes()
    local info = redis.call('INFO', 'memory')
    local function read(name) return tonumber(info:match('\\n' .. name .. ':(%d+)')) end
    local used = read('used_memory') - read('mem_not_counted_for_evict')
    return used - read('maxmemory') * {EVICTS_ABOVE}, read('maxmemory')
end

local function may_evict(key, ttl_ms)
    if is_of_queue(key) then return false end
    return ttl_ms >= 0 or (ARGV[1] == 'allkeys' and redis.call('TYPE', key).ok == 'string')
end

local function rank_key(key, ttl_ms)
    if ARGV[2] == 'ttl' then return -ttl_ms end
    if ARGV[2] == 'random' then return math.random() end
    return redis.call('OBJECT', 'IDLETIME', key)
end

local function sample_keys(databases)
    local found = {{}}
    for _, database in ipairs(databases) do
        redis.call('SELECT', database)
        for _ = 1, 64 do
            local key = redis.call('RANDOMKEY')
            local ttl_ms = key and redis.call('PTTL', key)
            if key and may_evict(key, ttl_ms) then
                table.insert(found, {{database, key, rank_key(key, ttl_ms)}})
            end
        end
    end
    table.sort(found, function(one, other) return one[3] > other[3] end)
    return found
end

local function read_clock_ms()
    local now = redis.call('TIME')
    return now[1] * 1000 + now[2] / 1000
end

local excess, limit = count_excess_bytes()
if excess <= 0 then return excess < -limit / 2 and -1 or 0 end
if not redis.call('INFO', 'replication'):find('role:master') then return -1 end
local databases, most_keys = {{}}, 0
for database, keys in redis.call('INFO', 'keyspace'):gmatch('db(%d+):keys=(%d+)') do
    if database ~= '{QUEUE_DATABASE}' then
        table.insert(databases, database)
        most_keys = math.max(most_keys, tonumber(keys))
    end
end
-- If the writers are ahead, it holds them up for longer, and chooses less carefully.
local is_behind = excess > limit / 20
local until_ms, dropped, misses = read_clock_ms() + (is_behind and 250 or 25), 0, 0
-- A few large values may hide among many small keys of a queue.
local most_misses = math.min(3 + most_keys / 64, 64)
repeat
    local found = sample_keys(databases)
    misses = #found == 0 and misses + 1 or 0
    for place = 1, math.ceil(#found / (is_behind and 2 or 4)) do
        if excess <= 0 then break end
        redis.call('SELECT', found[place][1])
        excess = excess - (redis.call('MEMORY', 'USAGE', found[place][2]) or 0)
        dropped = dropped + redis.call('DEL', found[place][2])
    end
until excess <= 0 or misses >= most_misses or read_clock_ms() > until_ms
return dropped > 0 and dropped or -1
"""


def evict_keys(connection: BlockingCacheConnection, policy: str) -> float:
    """Run one round of `cache.eviction`, and return the seconds until the next.  Raises OSError."""
    if policy == "noeviction":
        return _IDLE_S
    dropped = int(connection.send_command("EVAL", _SCRIPT, "0", *policy.split("-")))
    if dropped < 0:
        return _IDLE_S
    return 0.0 if dropped else _EVERY_S


def keep_evicting(connection: BlockingCacheConnection, policy: str) -> Iterator[float]:
    """Evict cached values whenever the server fills up.  Yields each pause, for ever.  Raises OSError."""
    while True:
        yield evict_keys(connection, policy)
