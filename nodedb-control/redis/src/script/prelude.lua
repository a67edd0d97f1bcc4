-- Builds the sandbox of a script. It runs in a new Lua state, before the script.
-- `native` is NATIVES of interpreter.rs, and `standard` is FUNCTIONS of standard.rs.
local native, standard = ...
local caught, check, open = native.caught, native.check, native.open
local error, next, select, tonumber, tostring, type = error, next, select, tonumber, tostring, type
local raw_pcall, raw_xpcall, raw_pairs, raw_unpack = pcall, xpcall, pairs, unpack
local raw_get, raw_set, raw_setmetatable = rawget, rawset, setmetatable
local raw_resume, raw_wrap = coroutine.resume, coroutine.wrap
local concat, raw_insert, raw_remove, raw_sort = table.concat, table.insert, table.remove, table.sort

-- `xpcall` passes no arguments, so the interpreter binds those of a library's function first.
function native.bind(body, keys, arguments) return function() return (body(keys, arguments)) end end

dofile, loadfile, print, newproxy, getfenv, setfenv = nil

-- A script that has exceeded a limit cannot catch the error: `check` raises it again.
local function finish(ok, ...)
  if ok then return ok, ... end
  local problem = caught((...))
  check()
  return false, problem
end

local function finish_pcall(ok, ...)
  if ok then return ok, ... end
  local _, problem = finish(ok, ...)
  if type(problem) == 'table' and type(problem.err) == 'string' then problem = problem.err end
  return false, problem
end

function pcall(...) return finish_pcall(raw_pcall(...)) end

function xpcall(body, handler)
  return finish(raw_xpcall(body, function(raised)
    local problem, must_stop = caught(raised)
    -- The limits are not checked in the handler of their own error.
    if must_stop then return problem end
    return handler(problem)
  end))
end

-- Each coroutine counts its own instructions, so short ones would never reach a check.
function coroutine.resume(...) check() return finish(raw_resume(...)) end
function coroutine.wrap(body) check() return raw_wrap(body) end

-- These loop in C, where the limits are not checked.
function table.insert(list, ...)
  if select('#', ...) > 1 then
    -- Lua moves every entry from the position to the end, and cuts the position to 32 bits.
    local position = tonumber((...))
    if position and not (position > -2 ^ 16 and position < 2 ^ 31) then
      error("bad argument #2 to 'insert' (position out of bounds)", 2)
    end
    check()
  end
  raw_insert(list, ...)
end

function table.remove(list, position)
  if position then check() end
  return raw_remove(list, position)
end

function table.sort(list, less)
  if less == nil then return raw_sort(list, function(a, b) return a < b end) end
  return raw_sort(list, function(a, b) return (less(a, b)) end)
end

-- The count of results overflows in C for positions that are far apart (CVE-2025-46817).
function unpack(list, first, last)
  if first ~= nil and type(list) == 'table' then
    local from, to = tonumber(first) or 1, tonumber(last or #list) or 0
    if not (from > -2 ^ 30 and from < 2 ^ 30 and to > -2 ^ 30 and to < 2 ^ 30) then
      error('too many results to unpack', 2)
    end
  end
  return raw_unpack(list, first, last)
end

string.find, string.match, string.gsub, string.rep = standard.find, standard.match, standard.gsub, standard.rep
math.random, math.randomseed, loadstring = standard.random, standard.randomseed, standard.loadstring

local next_match = standard.gmatch
function string.gmatch(text, pattern)
  local position = 0
  local function step(following, ...)
    position = following or 2 ^ 31
    return ...
  end
  return function() return step(next_match(text, pattern, position)) end
end
string.gfind = string.gmatch

function load(reader, name)
  local pieces = {}
  for piece in reader do
    if piece == '' then break end
    pieces[#pieces + 1] = piece
  end
  return standard.loadstring(concat(pieces), name or '=(load)')
end

-- The globals and the libraries are read-only, as in Redis. Each is an empty table in front of its contents.
local READ_ONLY = 'Attempt to modify a readonly table'
local contents = {}
local function refuse() error(READ_ONLY, 2) end
local function protect(front, fields)
  contents[front] = fields
  return raw_setmetatable(front, { __index = fields, __newindex = refuse, __metatable = false })
end

function pairs(value) return raw_pairs(contents[value] or value) end
function rawget(value, key) return raw_get(contents[value] or value, key) end

function rawset(value, ...)
  if contents[value] then error(READ_ONLY, 0) end
  return raw_set(value, ...)
end

function setmetatable(value, ...)
  if contents[value] then error(READ_ONLY, 0) end
  return raw_setmetatable(value, ...)
end

string, table, math, coroutine = protect({}, string), protect({}, table), protect({}, math), protect({}, coroutine)
getmetatable('').__metatable = protect({}, { __index = string })

local front, globals = _G, {}
for name, value in next, front do globals[name] = value end
for name in next, globals do front[name] = nil end
protect(front, raw_setmetatable(globals, {
  __index = function(_, name)
    local library = open(name)
    if not library then
      error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end
    globals[name] = protect({}, library)
    return globals[name]
  end,
}))
