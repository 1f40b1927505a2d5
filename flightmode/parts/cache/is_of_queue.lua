-- Knows a queue's key by its name or its type.

local prefixes, words = @prefixes@, @words@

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
