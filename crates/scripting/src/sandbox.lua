-- The script environment, built once for each Lua state.
--
-- Every table that scripts share must be read-only. vendor/lua-src adds such tables to Lua 5.1. Scripts must never reach
-- `setreadonly`.
--
-- native: functions provided by Rust. libs: library tables. Returns the entry points that Rust calls.

local native, libs, VERSION, VERSION_NUM = ...

local error, type, select, tostring, tonumber = error, type, select, tostring, tonumber
local setmetatable, getmetatable, rawget = setmetatable, getmetatable, rawget
local pcall, xpcall, next = pcall, xpcall, next
local loadstring, load, setfenv, collectgarbage = loadstring, load, setfenv, collectgarbage
local concat, sort, setreadonly = table.concat, table.sort, table.setreadonly
local byte, sub, match, floor = string.byte, string.sub, string.match, math.floor
local caught, dying, tick, clock = native.caught, native.dying, native.tick, native.clock

local function protect(t)
  setreadonly(t, true)
  return t
end

---- errors ----

-- Replaces the location in an error message with `place`. Errors from Lua built-ins would otherwise point to this file.
local function placed(e, place)
  if type(e) ~= "string" or sub(e, 1, 8) ~= "sandbox:" then return e end
  return place .. (match(e, "^sandbox:%d+: (.*)$") or e)
end

-- Errors raised by Rust are not Lua values. As in Redis, scripts see a table with the message in its err field.
local function plain(e)
  caught(e)
  if type(e) ~= "userdata" then return placed(e, "") end
  local ours, text, counted = native.raised(e)
  if not ours then return text end
  return { err = text, ignore_error_stats_update = counted or nil }
end

-- Returns the result of a failed call. A script that is being killed must not survive by catching the error.
local function failed(e)
  if dying() then error(e, 0) end
  return plain(e)
end

local function settle_text(ok, ...)
  if ok then return ok, ... end
  local e = failed((...))
  if type(e) == "table" then
    local text = rawget(e, "err")
    if text ~= nil then return false, text end
  end
  return false, e
end

local function settle(ok, ...)
  if ok then return ok, ... end
  return false, failed((...))
end

-- Runs as the xpcall handler, before the stack is unwound.
local function handler(e)
  if type(e) == "userdata" then
    local ours, text, counted, source, line = native.raised(e)
    if ours and source then return { text, source, line, counted } end
    e = ours and { err = text, ignore_error_stats_update = counted } or text
  end
  local source, line = native.where()
  if source then e = placed(e, sub(source, 2) .. ":" .. line .. ": ") end
  if type(e) ~= "table" then return { "ERR " .. tostring(e), source, line } end
  local text = rawget(e, "err")
  if type(text) == "number" then text = tostring(text) end
  if type(text) ~= "string" then text = "ERR unknown error" end
  return { text, source, line, rawget(e, "ignore_error_stats_update") }
end

---- globals ----

local base = {
  _VERSION = _VERSION, assert = assert, error = error, gcinfo = gcinfo, ipairs = ipairs, rawequal = rawequal,
  select = select, tonumber = tonumber, tostring = tostring, type = type, unpack = unpack, next = next, pairs = pairs,
  rawget = rawget, rawset = rawset, setmetatable = setmetatable, getmetatable = getmetatable,
}

base.pcall = function(...)
  return settle_text(pcall(...))
end

base.xpcall = function(...)
  if select("#", ...) < 2 then error("bad argument #2 to 'xpcall' (value expected)", 2) end
  local f, h = ...
  return settle(xpcall(f, function(e)
    if dying() then return e end
    return h(plain(e))
  end))
end

-- The collector's settings last for one script, because the next script may belong to another client.
local DEFAULT_PAUSE, DEFAULT_STEPMUL = 200, 200
-- With a shorter pause, each allocation can run a whole collection, also in library functions that cannot be aborted.
local MIN_PAUSE = 110
local is_collector_changed = false
local function reset_collector()
  collectgarbage("setpause", DEFAULT_PAUSE)
  collectgarbage("setstepmul", DEFAULT_STEPMUL)
  collectgarbage("restart")
  collectgarbage("collect") -- otherwise, scripts that each stop the collector would pile up their garbage
  is_collector_changed = false
end

local changes_collector = {
  collect = false, count = false, step = false, restart = false, stop = true, setpause = true, setstepmul = true,
}
base.collectgarbage = function(what, n)
  if what == nil then what = "collect" end
  if changes_collector[what] == nil then
    error("bad argument #1 to 'collectgarbage' (invalid option '" .. tostring(what) .. "')", 2)
  end
  if changes_collector[what] then is_collector_changed = true end
  local result = collectgarbage(what, n)
  if what == "setpause" then
    -- Read the pause back, because its conversion to a C integer can overflow.
    local pause = collectgarbage("setpause", MIN_PAUSE)
    if pause > MIN_PAUSE then collectgarbage("setpause", pause) end
  end
  return result
end

-- The Lua compiler cannot be interrupted, and takes quadratic time on chains of `or` and `elseif`. Long sources are
-- therefore compiled in pieces, so that the time limit can be checked between pieces.
local LONG_SOURCE, PIECE, COMPILE_SECONDS = 64 * 1024, 4096, 5
local function pieces(text)
  local at, stop = 1, clock() + COMPILE_SECONDS
  return function()
    tick()
    if clock() > stop then error("it takes more than " .. COMPILE_SECONDS .. " seconds to compile this source", 0) end
    local piece = sub(text, at, at + PIECE - 1)
    at = at + PIECE
    return piece
  end
end

-- Lua's lexer overflows an integer on a long bracket with 2^30 equals signs (CVE-2025-46819).
local MAX_SOURCE = 2 ^ 29

-- Text only: bytecode could break the interpreter.
local function compile(env, text, name)
  if #text > MAX_SOURCE then return nil, "the source is longer than 512 MiB" end
  if byte(text, 1) == 27 then
    return nil, '[string "binary"]:1: unexpected symbol near \'char(27)\''
  end
  local f, e
  if #text > LONG_SOURCE then
    f, e = load(pieces(text), name or text)
    if dying() then error(e, 0) end
  else
    f, e = loadstring(text, name)
  end
  if f then setfenv(f, env) else caught(e) end
  return f, e
end

local function loaders(env)
  env.loadstring = function(text, name)
    if type(text) ~= "string" and type(text) ~= "number" then
      error("bad argument #1 to 'loadstring' (string expected, got " .. (text == nil and "no value" or type(text)) .. ")", 2)
    end
    return compile(env, tostring(text), name)
  end
  env.load = function(reader, name)
    if type(reader) ~= "function" then
      error("bad argument #1 to 'load' (function expected, got " .. (reader == nil and "no value" or type(reader)) .. ")", 2)
    end
    -- Never pass a script's reader to Lua's parser. The reader could run the collector before the parser has anchored
    -- the chunk's name, which would free the name (CVE-2025-49844).
    local parts, n = {}, 0
    while true do
      local piece = reader()
      if piece == nil or piece == "" then break end
      if type(piece) ~= "string" then return nil, "reader function must return a string" end
      n = n + 1
      parts[n] = piece
    end
    return compile(env, concat(parts), name or "=(load)")
  end
end

---- libraries ----

local function copy(t)
  local c = {}
  for k, v in next, t do c[k] = v end
  return c
end

local tables = copy(table)
tables.setreadonly = nil

-- Sorting can take quadratic time. Large sorts use a comparison function written in Lua, so the hook can abort them.
local LONG_TABLE = 10000
local function is_less(a, b) return a < b end
-- Raises the error of a built-in function for a wrong first argument, at the place where the script has called it.
local function not_a_table(name, ...)
  local got = select("#", ...) == 0 and "no value" or type((...))
  error("bad argument #1 to '" .. name .. "' (table expected, got " .. got .. ")", 3)
end
tables.sort = function(...)
  local t, order = ...
  if type(t) ~= "table" then not_a_table("sort", ...) end
  if order == nil and #t > LONG_TABLE then return sort(t, is_less) end
  return sort(...)
end

-- Inserting or removing moves all later elements in one instruction, so the hook would run too seldom.
local insert, remove = table.insert, table.remove
local function before_moving(name, t, position)
  local at = tonumber(position)
  if not at then error("bad argument #2 to '" .. name .. "' (number expected, got " .. type(position) .. ")", 3) end
  if not (at > #t - LONG_TABLE) then tick() end
  return at
end
tables.insert = function(...)
  local count, t, position = select("#", ...), ...
  if type(t) ~= "table" then not_a_table("insert", ...) end
  if count ~= 2 then
    if count ~= 3 then error("wrong number of arguments to 'insert'", 2) end
    local at = before_moving("insert", t, position)
    if not (at > -LONG_TABLE and at < 2 ^ 31) then error("bad argument #2 to 'insert' (position out of bounds)", 2) end
  end
  insert(...)
end
tables.remove = function(...)
  local t, position = ...
  if type(t) ~= "table" then not_a_table("remove", ...) end
  if position ~= nil then before_moving("remove", t, position) end
  return remove(t, position)
end

local strings = copy(string)
for name, f in next, native.string do strings[name] = f end
local gsub, next_match = strings.gsub, strings.next_match
strings.next_match = nil

local function replacement(how, whole, ...)
  local v
  if type(how) == "function" then v = how(...) else v = how[(...)] end
  if not v then return whole end
  if type(v) ~= "string" and type(v) ~= "number" then
    error("invalid replacement value (a " .. type(v) .. ")", 4)
  end
  return v
end

-- Replacement functions and tables are evaluated here, not in Rust, so that their errors pass through unchanged.
strings.gsub = function(...)
  local s, p, how, most = ...
  local is_text = (type(s) == "string" or type(s) == "number") and (type(p) == "string" or type(p) == "number")
  if not is_text or type(how) ~= "function" and type(how) ~= "table" or most ~= nil and not tonumber(most) then
    return gsub(...)
  end
  s, p, most = tostring(s), tostring(p), floor(tonumber(most) or math.huge)
  local parts, n, count, at = {}, 0, 0, 1
  local function add(part)
    n = n + 1
    parts[n] = part
  end
  -- False if there are no more matches or the search is finished.
  local function step(from, to, ...)
    if not from then return false end
    count = count + 1
    add(sub(s, at, from - 1))
    add(replacement(how, sub(s, from, to), ...))
    at = to + 1
    if to < from then
      add(sub(s, from, from))
      at = from + 1
    end
    return at <= #s + 1 and byte(p, 1) ~= 94
  end
  while count < most and step(next_match(s, p, at)) do end
  add(sub(s, at))
  return concat(parts), count
end

local numbers = copy(math)
for name, f in next, native.math do numbers[name] = f end

local threads = copy(coroutine)
local resume = coroutine.resume
threads.resume = function(...) return settle(resume(...)) end

---- the redis table ----

local constants = {
  -- Valkey's constants. The version is that of the Valkey release whose scripting API is provided.
  SERVER_NAME = "holdfast", VALKEY_VERSION = "9.1.0", VALKEY_VERSION_NUM = 0x090100,
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REDIS_VERSION = VERSION, REDIS_VERSION_NUM = VERSION_NUM,
}

local redis = copy(constants)
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL = 0, 1, 2, 2, 3
for name, f in next, native.redis do redis[name] = f end
redis.replicate_commands = function() return true end
-- There is no debugger, so these functions do nothing.
redis.breakpoint = function() return false end
redis.debug = function() end

---- putting it together ----

local function missing(_, name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
end

local shared = {
  string = protect(strings), table = protect(tables), math = protect(numbers), coroutine = protect(threads),
  os = protect({ clock = native.clock }),
}
for name, lib in next, libs do shared[name] = protect(lib) end

getmetatable("").__index = strings
protect(getmetatable(""))

local strict = protect({ __index = missing })

local function globals(redis_table)
  local env = copy(base)
  for name, lib in next, shared do env[name] = lib end
  env.redis = protect(redis_table)
  env.server = env.redis
  env._G = env
  loaders(env)
  return protect(setmetatable(env, strict))
end

local eval_env = globals(redis)

-- Functions have neither KEYS nor ARGV, and breakpoints make no sense there.
local function_redis = copy(redis)
function_redis.breakpoint, function_redis.debug, function_redis.replicate_commands = nil, nil, nil
local function_env = globals(function_redis)
local function_globals = copy(function_env)

-- While a library loads, it sees only the API for registering functions.
local registering = copy(constants)
registering.log = redis.log
registering.register_function = native.register
protect(setmetatable(registering, strict))
local load_globals = { redis = registering, server = registering }

return {
  env = eval_env,
  function_env = function_env,
  -- Compiles a long source. Returns the function, or nil and the error.
  compile = compile,
  -- Runs a compiled script. Returns true and its result, or false and {text, source, line, counted}.
  run = function(f, keys, argv)
    if is_collector_changed then reset_collector() end
    setreadonly(eval_env, false)
    eval_env.KEYS, eval_env.ARGV = keys, argv
    setreadonly(eval_env, true)
    return xpcall(f, handler)
  end,
  forget_arguments = function()
    setreadonly(eval_env, false)
    eval_env.KEYS, eval_env.ARGV = false, false
    setreadonly(eval_env, true)
  end,
  -- Runs a function of a library.
  call = function(f, keys, argv)
    if is_collector_changed then reset_collector() end
    return xpcall(function() return f(keys, argv) end, handler)
  end,
  -- Runs a library's code, which registers its functions.
  load = function(f)
    if is_collector_changed then reset_collector() end
    return xpcall(f, handler)
  end,
  -- Replaces the globals of functions, before and after `load`.
  set_loading = function(is_loading)
    setreadonly(function_env, false)
    for name in next, function_env do function_env[name] = nil end
    for name, value in next, is_loading and load_globals or function_globals do function_env[name] = value end
    setreadonly(function_env, true)
  end,
}
