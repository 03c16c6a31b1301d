-- Replaces the string functions that could run without a limit. All searches use the one in patterns.rs.
local native = ...
local find, sub, rep = native.find, string.sub, string.rep

-- The captures of a match, or the whole match if the pattern has none.
local function captures(text, first, last, ...)
  if not first then return nil end
  if select('#', ...) == 0 then return sub(text, first, last) end
  return ...
end

-- Yields the results of `find` for each match, as a list.
local function matches(text, pattern)
  local from, length = 1, string.len(text)
  return function()
    local found = from <= length + 1 and { find(text, pattern, from) } or {}
    if not found[1] then return nil end
    from = math.max(found[1], found[2]) + 1
    return found
  end
end

-- Fills in the %0 to %9 of a replacement.
local function expand(template, whole, ...)
  local parts, from = {}, 1
  for found in matches(template, '%%(.?)') do
    local value = found[3] == '' and '\0' or found[3]
    if tonumber(value) then
      value = select(tonumber(value) + 1, whole, ...) or error('invalid capture index', 3)
    end
    parts[#parts + 1] = sub(template, from, found[1] - 1) .. value
    from = found[2] + 1
  end
  return table.concat(parts) .. sub(template, from)
end

function string.find(text, pattern, from, plain)
  return find(text, pattern, from, plain or not find(pattern, '^%Z-[$^*+?.([%%-]'))
end

function string.match(text, pattern, from)
  return captures(text, find(text, pattern, from))
end

function string.gmatch(text, pattern)
  -- Here, ^ is no anchor.
  local next_match = matches(text, sub(pattern, 1, 1) == '^' and '%' .. pattern or pattern)
  return function()
    return captures(text, unpack(next_match() or {}))
  end
end

function string.gsub(text, pattern, replacement, most)
  local kind = type(replacement)
  assert(kind == 'string' or kind == 'number' or kind == 'function' or kind == 'table', 'invalid replacement')
  most = math.min(most or math.huge, sub(pattern, 1, 1) == '^' and 1 or math.huge)
  local parts, from = {}, 1
  for found in matches(text, pattern) do
    if #parts + 1 > most then break end
    local whole = sub(text, found[1], found[2])
    local value
    if kind == 'function' then
      value = replacement(captures(text, unpack(found)))
    elseif kind == 'table' then
      value = replacement[captures(text, unpack(found))]
    else
      value = expand(replacement, whole, captures(text, unpack(found)))
    end
    parts[#parts + 1] = sub(text, from, found[1] - 1) .. (value or whole)
    from = found[2] + 1
  end
  return table.concat(parts) .. sub(text, from), #parts
end

function string.rep(text, count)
  return text == '' and '' or rep(text, count)
end

string.dump, string.gfind = nil, string.gmatch
getmetatable('').__metatable = false
