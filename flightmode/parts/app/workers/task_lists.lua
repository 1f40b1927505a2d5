-- The actions of task_lists.py.  ARGV has the action's name and its arguments.  Each returns a flat list.
local aside, unacked, unacked_index = KEYS[1], KEYS[2], KEYS[3]
local PAGE, CHUNK = @page:d@, 20
local actions = {}

local function text(value)
    return type(value) == 'string' and value:sub(1, 100) or ''
end

-- Returns a Celery message's delivery tag, id, name and ETA, which are empty for anything else.
local function describe(message)
    local is_valid, fields = pcall(function()
        local decoded = cjson.decode(message)
        local headers = decoded.headers
        return {text(decoded.properties.delivery_tag), text(headers.id), text(headers.task), text(headers.eta)}
    end)
    return is_valid and fields or {'', '', '', ''}
end

local function is_redelivered(message)
    return message:find('"redelivered": true', 1, true) or message:find('"redelivered":true', 1, true)
end

local function append(list, values)
    for _, value in ipairs(values) do list[#list + 1] = value end
end

-- Returns a held task's message and its route.  Its entry is a JSON list: message, exchange, routing key.
local function read_unacked(tag)
    return (redis.call('HGET', unacked, tag) or ''):match('^%[(.*), ?([^,]*, ?"[^"]*")%]$')
end

-- Iterates over at most `count` tasks from the newest on, after the first `skipped`.  Only Celery adds tasks on the left.
-- It reads a few at a time, because tasks may be large, and a script's memory comes on top of the server's limit.
local function iterate_tasks(key, library, skipped, count)
    local chunk, position = {}, skipped
    return function()
        if position == skipped + count then return nil end
        if #chunk == 0 then
            local first, last = position, position + CHUNK - 1
            if library ~= 'celery' then first, last = -last - 1, -first - 1 end
            chunk = redis.call('LRANGE', key, first, last)
        end
        position = position + 1
        return table.remove(chunk, library == 'celery' and 1 or #chunk)
    end
end

local function find_message(key, tag)
    for message in iterate_tasks(key, 'celery', 0, 5 * PAGE) do
        if message:find(tag, 1, true) and describe(message)[1] == tag then return message end
    end
end

-- The key exists once a task has been put back.  It says 'begun', or 'failed' if the task is to stay aside.
local function trial_key(tag)
    return 'flightmode:trial:' .. tag
end

-- Returns the length, the newest task's digest, and the oldest task's ETA.
function actions.summarize(key, library)
    if redis.call('TYPE', key).ok ~= 'list' then return {0, '', ''} end
    local newest = redis.call('LINDEX', key, library == 'celery' and 0 or -1)
    local eta = library == 'celery' and describe(redis.call('LINDEX', key, -1))[4] or ''
    return {redis.call('LLEN', key), redis.sha1hex(newest), eta}
end

-- Searches one page for the task with this digest.  Returns its place in the queue, where 1 is the oldest task; or 0 if
-- it is gone; or -1 if a later page may have it.  Then it describes the newer tasks that were delivered before.
function actions.search(key, library, digest, skipped)
    local result = {-1}
    local left = redis.call('LLEN', key) - skipped
    for message in iterate_tasks(key, library, tonumber(skipped), PAGE) do
        if redis.sha1hex(message) == digest then
            result[1] = left
            return result
        end
        if is_redelivered(message) then append(result, describe(message)) end
        left = left - 1
    end
    if left <= 0 then result[1] = 0 end
    return result
end

-- Describes each held task that was delivered before, and adds when it was taken, and its route.
function actions.list_retaken()
    local result = {}
    local held = redis.call('ZREVRANGE', unacked_index, 0, 999, 'WITHSCORES')
    for number = 1, #held, 2 do
        local message, route = read_unacked(held[number])
        if message and is_redelivered(message) then
            append(result, describe(message))
            append(result, {held[number + 1], route})
        end
    end
    return result
end

function actions.list_aside()
    local result = {}
    local messages = redis.call('LRANGE', aside, -@most_aside:d@, -1)
    for number = #messages, 1, -1 do
        local tag, id, name = unpack(describe(messages[number]))
        append(result, {tag, id, name, redis.call('GET', trial_key(tag)) or ''})
    end
    return result
end

-- `outcome` is recorded only for a task that has had its trial.  The other arguments are the queue's lists.
function actions.set_aside(tag, outcome, ...)
    local message = read_unacked(tag)
    local source
    for _, key in ipairs({...}) do
        if not message then message, source = find_message(key, tag), key end
    end
    if not message then return {} end
    redis.call('LPUSH', aside, message)
    if source then
        redis.call('LREM', source, 1, message)
    else
        redis.call('HDEL', unacked, tag)
        redis.call('ZREM', unacked_index, tag)
    end
    redis.call('SET', trial_key(tag), outcome, 'XX', 'EX', @kept_s:d@)
    return {'moved'}
end

function actions.put_back(tag, key)
    local message = find_message(aside, tag)
    if not message then return {} end
    redis.call('LPUSH', key, message)
    redis.call('LREM', aside, 1, message)
    redis.call('SET', trial_key(tag), 'begun', 'EX', @kept_s:d@)
    return {'moved'}
end

function actions.forget_trials()
    for message in iterate_tasks(aside, 'celery', 0, PAGE) do redis.call('DEL', trial_key(describe(message)[1])) end
    return {}
end

return actions[ARGV[1]](unpack(ARGV, 2))
