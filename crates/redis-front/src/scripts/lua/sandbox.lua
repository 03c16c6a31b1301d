-- All that a script can see. Returns the function that runs a script, and the scripts' environment.
--
-- A script that raises an error keeps its earlier writes. So wherever Redis would go on and this sandbox can't, it raises no error
-- but calls `native.halt`, and the script has no effect.
local native, null, version = ...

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

-- Gives a library the names that only Redis has. `otherwise` looks up all other names.
local function lacking(library, prefix, names, otherwise)
  local missing = {}
  for name in string.gmatch(names, '%S+') do missing[name] = true end
  return setmetatable(library, {
    __index = function(_, name)
      if missing[name] then native.halt('there is no ' .. prefix .. name .. ' here') end
      if otherwise then return otherwise(name) end
    end,
  })
end

local function checked(succeeded, ...)
  if succeeded then return true, ... end
  return false, native.caught((...))
end

local function is_error(value)
  return type(value) == 'table' and type(rawget(value, 'err')) == 'string'
end

local function raise(text) error({ err = 'ERR ' .. text }) end

local redis = {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  REDIS_VERSION = version, REDIS_VERSION_NUM = 0,
}
for part in string.gmatch(version, '%d+') do redis.REDIS_VERSION_NUM = redis.REDIS_VERSION_NUM * 256 + part end

function redis.pcall(...)
  local words, count = { ... }, select('#', ...)
  if count == 0 then return { err = 'ERR Please specify at least one argument for this redis lib call' } end
  for index = 1, count do
    if type(words[index]) ~= 'string' and type(words[index]) ~= 'number' then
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

local function reply_from_text(make)
  return function(...)
    if select('#', ...) == 1 and type((...)) == 'string' then return make(...) end
    return { err = 'ERR wrong number or type of arguments' }
  end
end

redis.status_reply = reply_from_text(function(text) return { ok = text } end)
redis.error_reply = reply_from_text(function(text)
  text = string.match(text, '^%-?(%Z*)')
  local code, message = string.match(text, '^([^ ]*) (.*)')
  return { err = (code or 'ERR') .. ' ' .. string.match(message or text, '^[\r\n]*(.-)[\r\n]*$') }
end)

local function only_argument(...)
  if select('#', ...) ~= 1 then raise('wrong number of arguments') end
  return (...)
end

local function integer(value) return (math.modf(tonumber(value) or 0)) end

function redis.sha1hex(...)
  local text = only_argument(...)
  return native.sha1hex((type(text) == 'string' or type(text) == 'number') and text or '')
end

function redis.setresp(...)
  local protocol = integer(only_argument(...))
  if protocol == 3 then native.halt('scripts use RESP2 here') end
  if protocol ~= 2 then raise('RESP version must be 2 or 3.') end
end

-- Every write is replicated, there is no debugger, and the node's log is not for scripts.
function redis.replicate_commands() return true end
function redis.breakpoint() return false end
function redis.debug() end

function redis.set_repl(...)
  local flags = integer(only_argument(...))
  if flags < redis.REPL_NONE or flags > redis.REPL_ALL then raise('Invalid replication flags.') end
end

function redis.log(level, ...)
  if select('#', ...) == 0 or not tonumber(level) then raise('redis.log() requires a level and a message.') end
  if integer(level) < redis.LOG_DEBUG or integer(level) > redis.LOG_WARNING then raise('Invalid log level.') end
end

lacking(redis, 'redis.', 'acl_check_cmd')

local cjson = { null = null, _NAME = 'cjson', _VERSION = '2.1.0' }

function cjson.encode(...) return native.encode(only_argument(...)) end
function cjson.decode(...) return native.decode(only_argument(...)) end

lacking(cjson, 'cjson.', [[new decode_invalid_numbers decode_max_depth encode_invalid_numbers encode_keep_buffer encode_max_depth
  encode_number_precision encode_sparse_array]])
lacking(string, 'string.', 'dump')

local tables = { concat = table.concat, getn = table.getn, maxn = table.maxn, setn = table.setn }
lacking(tables, 'table.', 'foreach foreachi')

-- A small table with holes can have a huge length, and nothing could interrupt moving its elements.
local function check_list(list)
  if frozen[list] then refuse_change() end
  if #list >= 2 ^ 21 then native.halt('a list has two million elements or more') end
end

function tables.remove(list, position)
  check_list(list)
  return table.remove(list, position)
end

function tables.insert(list, ...)
  check_list(list)
  local position = select('#', ...) > 1 and tonumber((...)) or 1
  if not (position >= 0 and position < 2 ^ 31) then native.halt('table.insert has a position out of bounds') end
  return table.insert(list, ...)
end

function tables.sort(list, is_before)
  -- The time limit can only interrupt Lua code.
  return table.sort(list, function(a, b)
    if is_before then return is_before(a, b) end
    return a < b
  end)
end

-- Lua's own random numbers have one state for the whole process. Here each script has its own, and a seed gives the same numbers
-- as in Redis.
local random_state

function math.randomseed(seed) random_state = native.seed(seed) end

function math.random(...)
  local fraction
  random_state, fraction = native.random(random_state)
  local count, low, high = select('#', ...), ...
  if count == 0 then return fraction end
  assert(count <= 2, 'wrong number of arguments')
  if count == 1 then low, high = 1, low end
  low, high = math.modf(low), (math.modf(high))
  if not (low >= -2 ^ 31 and high < 2 ^ 31 and high - low < 2 ^ 31 - 1) then native.halt('math.random takes 32-bit intervals') end
  assert(low <= high, 'interval is empty')
  return low + math.floor(fraction * (high - low + 1))
end

local globals = {
  assert = assert, error = error, ipairs = ipairs, rawequal = rawequal, select = select, setmetatable = setmetatable,
  tonumber = tonumber, tostring = tostring, type = type, _VERSION = _VERSION,
  cjson = freeze(cjson), math = freeze(math), redis = freeze(redis), string = freeze(string), table = freeze(tables),
}

-- These would see that a frozen table is empty.
for name, look in pairs({ next = next, pairs = pairs, rawget = rawget, getmetatable = getmetatable }) do
  globals[name] = function(...)
    if frozen[(...)] or look == getmetatable and type((...)) == 'string' then
      native.halt(name .. " can't look into a library here")
    end
    return look(...)
  end
end

function globals.rawset(target, key, value)
  if frozen[target] then refuse_change() end
  return rawset(target, key, value)
end

function globals.unpack(list, first, last)
  -- Lua's own check of the range overflows.
  if not (math.abs(first or 1) < 2 ^ 29 and math.abs(last or #list) < 2 ^ 29) then native.halt('unpack has a huge index') end
  return unpack(list, first, last)
end

local function handled(handler, succeeded, ...)
  if succeeded then return true, ... end
  return false, (handler((...)))
end

local function text_of(problem)
  local text = type(problem) == 'table' and problem.err
  return (type(text) == 'string' or type(text) == 'number') and text or problem
end

function globals.pcall(...) return handled(text_of, checked(pcall(...))) end
-- Lua's own would run the handler where nothing can interrupt it.
function globals.xpcall(action, handler) return handled(handler, checked(pcall(action))) end

globals._G = freeze(globals)
lacking(globals, '', [[bit cmsgpack collectgarbage coroutine gcinfo getfenv load loadstring newproxy os setfenv struct
  __redis__err__handler]], function(name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 3)
end)

local function run(script, commands, keys, arguments)
  host, globals.KEYS, globals.ARGV, random_state = commands, keys, arguments, nil
  local succeeded, result = checked(pcall(script))
  if succeeded or is_error(result) then return succeeded, result end
  return false, { err = 'ERR ' .. tostring(result) }
end

return run, globals._G
