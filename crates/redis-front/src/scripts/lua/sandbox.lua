-- All that a script can see. Returns the function that runs a script, and the scripts' environment.
local native, null = ...

-- Carries out a command for the script that is running.
local host

-- Tables that outlive a script are frozen, or one user's script could change another's.
local frozen = {}

local function refuse_change()
  error('Attempt to modify a readonly table', 2)
end

local function freeze(contents)
  local view = setmetatable({}, { __index = contents, __newindex = refuse_change, __metatable = false })
  frozen[view] = true
  return view
end

local function checked(succeeded, ...)
  if succeeded then return true, ... end
  return false, native.caught((...))
end

local function is_error(value)
  return type(value) == 'table' and type(rawget(value, 'err')) == 'string'
end

local redis = { LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3 }

function redis.pcall(...)
  local words, count = { ... }, select('#', ...)
  if count == 0 then return { err = 'ERR Please specify at least one argument for this redis lib call' } end
  for index = 1, count do
    if type(words[index]) == 'number' then
      words[index] = string.format('%.17g', words[index])
    elseif type(words[index]) ~= 'string' then
      return { err = 'ERR Lua redis lib command arguments must be strings or integers' }
    end
  end
  return host(words)
end

function redis.call(...)
  local reply = redis.pcall(...)
  if is_error(reply) then error(reply) end
  return reply
end

function redis.error_reply(text)
  text = string.match(text, '^%-?(.*)')
  return { err = string.find(text, ' ') and text or 'ERR ' .. text }
end

function redis.status_reply(text) return { ok = text } end
function redis.sha1hex(text) return native.sha1hex(text) end
function redis.setresp(version) assert(version == 2, 'scripts use RESP2 here') end
-- Only effects are ever replicated, and the node's log is not for scripts.
function redis.replicate_commands() return true end
function redis.log() end

local cjson = { null = null }

function cjson.encode(value) return native.encode(value) end
function cjson.decode(text) return native.decode(text) end

local tables = { concat = table.concat, getn = table.getn, maxn = table.maxn }

-- A small table with holes can have a huge length, and nothing could interrupt moving its elements.
local function check_list(list)
  if frozen[list] then refuse_change() end
  assert(#list < 2 ^ 21, 'the list is too long')
end

function tables.remove(list, position)
  check_list(list)
  return table.remove(list, position)
end

function tables.insert(list, ...)
  check_list(list)
  local position = select('#', ...) > 1 and tonumber((...)) or 1
  assert(position >= 0 and position < 2 ^ 31, 'position out of bounds')
  return table.insert(list, ...)
end

function tables.sort(list, is_before)
  -- The time limit can only interrupt Lua code.
  return table.sort(list, function(a, b)
    if is_before then return is_before(a, b) end
    return a < b
  end)
end

-- Lua's own random numbers have one state for the whole process. This is Lehmer's generator, with a state for each script.
local PRIME, random_state = 2 ^ 31 - 1, nil

function math.randomseed(seed)
  random_state = tonumber(native.sha1hex(seed):sub(1, 8), 16) % (PRIME - 1) + 1
end

function math.random(low, high)
  if not random_state then math.randomseed(native.seed()) end
  random_state = random_state * 48271 % PRIME
  if not low then return random_state / PRIME end
  low, high = math.floor(high and low or 1), math.floor(high or low)
  assert(low <= high, 'interval is empty')
  return low + math.floor(random_state / PRIME * (high - low + 1))
end

local globals = {
  assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, next = next, pairs = pairs,
  rawequal = rawequal, rawget = rawget, select = select, setmetatable = setmetatable, tonumber = tonumber,
  tostring = tostring, type = type, _VERSION = _VERSION,
  cjson = freeze(cjson), math = freeze(math), redis = freeze(redis), string = freeze(string), table = freeze(tables),
}

function globals.rawset(target, key, value)
  if frozen[target] then refuse_change() end
  return rawset(target, key, value)
end

function globals.unpack(list, first, last)
  -- Lua's own check of the range overflows.
  assert(math.abs(first or 1) < 2 ^ 29 and math.abs(last or #list) < 2 ^ 29, 'too many results to unpack')
  return unpack(list, first, last)
end

local function handled(handler, succeeded, ...)
  if succeeded then return true, ... end
  return false, (handler((...)))
end

local function text_of(problem)
  return is_error(problem) and problem.err or problem
end

function globals.pcall(...) return handled(text_of, checked(pcall(...))) end
-- Lua's own would run the handler where nothing can interrupt it.
function globals.xpcall(action, handler) return handled(handler, checked(pcall(action))) end

-- With these, the script would have gone on in Redis. So its earlier writes must not stay alone.
local missing = { bit = true, cmsgpack = true, coroutine = true, load = true, loadstring = true, struct = true }

globals._G = freeze(globals)
setmetatable(globals, {
  __index = function(_, name)
    if missing[name] then native.halt('there is no ' .. name .. ' here') end
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})

local function run(script, commands, keys, arguments)
  host, globals.KEYS, globals.ARGV, random_state = commands, keys, arguments, nil
  local succeeded, result = checked(pcall(script))
  if succeeded or is_error(result) then return succeeded, result end
  return false, { err = 'ERR ' .. tostring(result) }
end

return run, globals._G
