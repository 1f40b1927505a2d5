#!lua flags=allow-oom
-- Takes an element as BLPOP, BRPOP or BLMOVE would, without blocking, and keeps a copy.
-- If the relay doesn't release the copy in time, the client never got it, and any later call puts it back.
-- KEYS: the lists, in order.  With none, the call only releases.
-- ARGV: the connection's name; LEFT or RIGHT; for a move, the destination and its LEFT or RIGHT.
-- COPIES is a hash of each connection's copy.  DUE is a sorted set of the times at which they are put back.
local DUE, COPIES = 'flightmode:taken:due', 'flightmode:taken'
local RELEASE_WITHIN_S = 15
local connection, from_end, destination, to_end = unpack(ARGV)
local now_s = tonumber(redis.call('TIME')[1])

local function release(owner)
    redis.call('ZREM', DUE, owner)
    redis.call('HDEL', COPIES, owner)
end

local function put_back(list, list_end, element, moved_to)
    -- If the client has removed the element from the destination, it did get it.
    if moved_to and redis.call('LREM', moved_to, 1, element) == 0 then return end
    redis.call(list_end == 'LEFT' and 'LPUSH' or 'RPUSH', list, element)
end

release(connection)
for _, owner in ipairs(redis.call('ZRANGE', DUE, '-inf', now_s, 'BYSCORE')) do
    local copy = redis.call('HGET', COPIES, owner)
    -- If the key is no longer a list, the copy stays, and the other lists are still served.
    if not copy or pcall(put_back, cmsgpack.unpack(copy)) then release(owner) end
end

-- `hand_over.py` sets this key before a planned failover, and waits until no copy is left.
if redis.call('EXISTS', 'flightmode:taken:withheld') == 1 then return false end
for _, list in ipairs(KEYS) do
    local element
    if destination then
        element = redis.pcall('LMOVE', list, destination, from_end, to_end)
    else
        element = redis.pcall(from_end == 'LEFT' and 'LPOP' or 'RPOP', list)
    end
    -- A table is an error, as for a key of another type.
    if type(element) == 'table' then return element end
    if element then
        redis.call('HSET', COPIES, connection, cmsgpack.pack(list, from_end, element, destination))
        redis.call('ZADD', DUE, now_s + RELEASE_WITHIN_S, connection)
        return destination and element or {list, element}
    end
end
return false
