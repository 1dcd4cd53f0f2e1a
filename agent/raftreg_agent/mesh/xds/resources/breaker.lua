-- The circuit breaker of raftreg/mesh/resilience/breaker.py for Envoy, which has none: same states,
-- rules and settings. Each worker thread of Envoy has its own Lua state, and so its own breakers.
-- It counts calls, not attempts: Envoy's retries happen after this filter. Which results count
-- is explained in raftreg/mesh/blame.py, and which pages the default breaker refuses in
-- raftreg/mesh/resilience/failures.py.
--
-- The settings are in the route (`filter_context`) and are read once. Times are in milliseconds.

local NUMBERS = {
  "row_max", "error_rate_max", "slow_rate_max", "slow_call", "volume_min", "slots", "slot_width",
  "open", "open_factor", "open_max", "open_jitter", "health", "trials_max", "trial_successes_min",
  "trial_patience", "counts_500", "by_page",
}
-- Largest number of concurrent calls that are tracked. Beyond it the oldest ones are not counted.
local CALLS_MAX = 65536
-- Shortest time between two searches for trials whose callers have left.
local COLLECT_EVERY = 20
local URLS_MAX, PATTERNS_MAX, PREFIXES_MAX, URL_LENGTH_MAX = 5, 20, 8, 1024
local GATEWAY = {[502] = true, [503] = true, [504] = true}
local OF_REQUEST = {[501] = true, [505] = true, [508] = true}
local GRPC_UNITS = {H = 3600000, M = 60000, S = 1000, m = 1, u = 1e-3, n = 1e-6}
local WEAK_VALUES = {__mode = "v"}

-- Breakers by key (name and settings), and the present key of each name.
local breakers, keys = {}, {}
local calls, last_call = {}, 0
local collected = 0

local function window()
  return {calls = 0, failures = 0, slow = 0, at = 0, slots = {}}
end

local function created(set)
  return {
    set = set, state = "closed", permit = 1, row = 0, window = window(), closed_since = -math.huge,
    open = 0, open_until = 0, trials = {}, successes = 0, last_trial = 0,
    patience = set.trial_patience, by_deadline = {},
  }
end

-- Return the breaker of a route. A read of the context is expensive, so it happens once per call.
local function found(context)
  local key = context:get("key")
  local breaker = breakers[key]
  if breaker then return breaker end
  local name, set = context:get("name"), {}
  for _, field in ipairs(NUMBERS) do set[field] = tonumber(context:get(field)) end
  if keys[name] then breakers[keys[name]] = nil end -- its settings have changed
  breaker = created(set)
  breakers[key], keys[name] = breaker, key
  return breaker
end

-- Return the further breaker of a call with a short deadline; nil for other calls.
local function of_deadline(breaker, headers, context)
  local left = tonumber((headers:get("x-raftreg-deadline") or ""):match("^%d+$")) or math.huge
  local count, unit = (headers:get("grpc-timeout") or ""):match("^(%d+)([HMSmun])$")
  if count then left = math.min(left, count * GRPC_UNITS[unit]) end
  if left == math.huge or left >= tonumber(context:get("short_below")) then return nil end
  local _, class = math.frexp(math.max(left, 1))
  breaker.by_deadline[class] = breaker.by_deadline[class] or created(breaker.set)
  return breaker.by_deadline[class]
end

-- Return the URL of a call, the same with its method and with 0 for each id, and the ids.
local function page_of(call)
  local url, ids = call.path:sub(1, URL_LENGTH_MAX), {}
  local pattern = url:gsub("[^/?&=]+", function(part)
    if not part:find("%d") then return nil end
    ids[#ids + 1] = part
    return "0"
  end)
  return url, pattern .. " " .. call.method, ids
end

-- Return whether the failures since the last success show that the page of a call fails.
local function covers(failures, call)
  if failures == nil then return false end
  if failures.unreachable then return true end
  local url, pattern, ids = page_of(call)
  for _, prefix in ipairs(failures.prefixes) do
    if url:sub(1, #prefix) == prefix then return true end
  end
  local failed = failures.patterns[pattern]
  if failed == nil then return false end
  for at, id in pairs(failed.ids) do
    if ids[at] ~= id then return false end
  end
  return failed.urls[url] or failed.count >= URLS_MAX
end

-- If there are too many patterns, replace half of them by the longest prefix that they share.
local function generalize(failures)
  local urls, prefix = {}, ""
  for _, failed in pairs(failures.patterns) do urls[#urls + 1] = failed.first end
  if #urls < PATTERNS_MAX then return end
  table.sort(urls)
  for at = PATTERNS_MAX / 2, #urls do
    local first, last, length = urls[at - PATTERNS_MAX / 2 + 1], urls[at], 0
    while length < #first and first:byte(length + 1) == last:byte(length + 1) do
      length = length + 1
    end
    if length > #prefix then prefix = first:sub(1, length) end
  end
  table.insert(failures.prefixes, 1, prefix)
  failures.prefixes[PREFIXES_MAX + 1] = nil
  for pattern, failed in pairs(failures.patterns) do
    if failed.first:sub(1, #prefix) == prefix then failures.patterns[pattern] = nil end
  end
end

local function add_failure(breaker, call, headers)
  local failures = breaker.failures or {patterns = {}, prefixes = {}}
  breaker.failures = failures
  failures.unreachable = headers:get("x-raftreg-unbegun")
    or headers:get("x-raftreg-detail") == "connect-failure"
      and headers:get("x-envoy-upstream-service-time") == nil
  if covers(failures, call) then return end
  local url, pattern, ids = page_of(call)
  local failed = failures.patterns[pattern] or {urls = {}, count = 0, first = url, ids = ids}
  failures.patterns[pattern], failed.urls[url], failed.count = failed, true, failed.count + 1
  for at, id in pairs(failed.ids) do
    if ids[at] ~= id then failed.ids[at] = nil end
  end
  generalize(failures)
end

local function go(breaker, state)
  breaker.state = state
  breaker.permit = breaker.permit + 1
  breaker.row = 0
  breaker.window = window()
end

local function trip(breaker, now)
  local set = breaker.set
  local healthy = breaker.state == "closed" and now - breaker.closed_since >= set.health
  breaker.open = math.min(set.open_max, healthy and set.open or breaker.open * set.open_factor)
  breaker.open_until = now + breaker.open * (1 - set.open_jitter * math.random())
  go(breaker, "open")
end

-- Return whether all trials are taken. Envoy does not report a caller that leaves, but it drops the
-- coroutine of its request. So `trials` holds these weakly, and a collection removes such trials.
local function all_taken(breaker, now)
  local taken = 0
  for _ in pairs(breaker.trials) do taken = taken + 1 end
  if taken < breaker.set.trials_max then return false end
  if math.abs(now - collected) < COLLECT_EVERY then return true end
  collected = now
  collectgarbage()
  return all_taken(breaker, now)
end

-- Return whether a call is allowed now.
local function admit(breaker, now)
  if breaker.state == "closed" then return true end
  if breaker.state == "open" then
    if now < breaker.open_until then return false end
    breaker.successes, breaker.trials = 0, setmetatable({}, WEAK_VALUES)
    go(breaker, "half-open")
  elseif all_taken(breaker, now) then
    -- Trial calls that never end must not keep the breaker half-open forever.
    if now - breaker.last_trial >= breaker.patience then trip(breaker, now) end
    return false
  end
  return true
end

-- Add a call to the window: slots of time, or one slot per call.
local function add(seen, set, failed, slow, now)
  local count = set.slots
  local at = set.slot_width > 0 and math.floor(now / set.slot_width) or seen.at + 1
  if at > seen.at then
    for passed = math.max(seen.at + 1, at - count + 1), at do
      local old = seen.slots[passed % count]
      if old then
        seen.calls, seen.failures, seen.slow =
          seen.calls - old[1], seen.failures - old[2], seen.slow - old[3]
      end
      seen.slots[passed % count] = {0, 0, 0}
    end
    seen.at = at
  end
  local slot = seen.slots[seen.at % count]
  local failures, slows = failed and 1 or 0, slow and 1 or 0
  slot[1], slot[2], slot[3] = slot[1] + 1, slot[2] + failures, slot[3] + slows
  seen.calls, seen.failures, seen.slow =
    seen.calls + 1, seen.failures + failures, seen.slow + slows
end

local function tripped(breaker)
  local set, seen = breaker.set, breaker.window
  if set.row_max > 0 and breaker.row >= set.row_max then return true end
  if seen.calls < set.volume_min then return false end
  return (set.error_rate_max > 0 and seen.failures / seen.calls >= set.error_rate_max)
    or (set.slow_rate_max > 0 and seen.slow / seen.calls >= set.slow_rate_max)
end

-- Record the result of an allowed call.
local function record(breaker, failed, slow, now)
  if breaker.state == "closed" then
    add(breaker.window, breaker.set, failed, slow, now)
    breaker.row = failed and breaker.row + 1 or 0
    if (failed or slow) and tripped(breaker) then trip(breaker, now) end
    return
  end
  if failed or (slow and breaker.set.slow_rate_max > 0) then
    trip(breaker, now)
  else
    breaker.successes = breaker.successes + 1
    if breaker.successes >= breaker.set.trial_successes_min then
      breaker.closed_since = now
      go(breaker, "closed")
    end
  end
end

-- Return the origin of a result. "request" includes calls that a limit or a missing instance kept
-- from the service: only responses of the service have `x-envoy-upstream-service-time`.
local function blame_of(call, status, headers)
  if status < 400 then return "service" end
  local reason, unbegun = headers:get("x-raftreg-reason"), headers:get("x-raftreg-unbegun")
  if OF_REQUEST[status] then return "request" end
  if status < 500 then return unbegun and "request" or "service" end
  if not GATEWAY[status] then return "page" end
  if headers:get("x-envoy-upstream-service-time") == nil then
    if reason == "overload" or reason == "no-healthy-instance" then return "request" end
    local connected = headers:get("x-raftreg-detail") ~= "connect-failure"
    return call.uploading and connected and "upload" or "service"
  end
  if unbegun and status ~= 504 then
    return call.upgrade and reason == "overload" and "request" or "service"
  end
  if call.uploading and status ~= 503 then return "upload" end
  return call.short and "deadline" or "service"
end

local function refuse(handle, breaker, now)
  local wait = math.max(math.ceil((breaker.open_until - now) / 1000), 1)
  handle:respond(
    {[":status"] = "503", ["x-raftreg-reason"] = "circuit-open", ["retry-after"] = tostring(wait)},
    "circuit-open\n")
end

function envoy_on_request(handle)
  local context, headers = handle:filterContext(), handle:headers()
  local common, now = found(context), tonumber(handle:timestamp())
  local short = of_deadline(common, headers, context)
  local call = {permits = {}, short = short, upgrade = headers:get("upgrade"), began = now}
  call.path, call.method = headers:get(":path") or "", headers:get(":method")
  for _, breaker in ipairs({common, short}) do
    local admitted = admit(breaker, now)
    if not admitted and (breaker.set.by_page == 0 or covers(breaker.failures, call)) then
      refuse(handle, breaker, now)
      return
    end
    call.permits[breaker] = admitted and breaker.permit or 0
  end
  last_call = last_call + 1
  call.number, calls[last_call % CALLS_MAX] = last_call, call
  handle:streamInfo():dynamicMetadata():set("raftreg.breaker", "call", last_call)
  if not call.upgrade then -- A call is timed, and is a trial, only once its body is complete.
    call.uploading = true
    for _ in handle:bodyChunks() do call.began = tonumber(handle:timestamp()) end
    call.uploading = false
  end
  for breaker, permit in pairs(call.permits) do
    if breaker.state == "half-open" and breaker.permit == permit then
      breaker.trials[call], breaker.last_trial = coroutine.running(), call.began
    end
  end
end

function envoy_on_response(handle)
  local kept = handle:streamInfo():dynamicMetadata():get("raftreg.breaker")
  if kept == nil then return end -- another filter has responded
  local number = kept["call"]
  local call = calls[number % CALLS_MAX]
  if call == nil or call.number ~= number then return end
  calls[number % CALLS_MAX] = nil
  local headers, now = handle:headers(), tonumber(handle:timestamp())
  local status, took = tonumber(headers:get(":status")), now - call.began
  local failed, blame = status >= 500, blame_of(call, status, headers)
  for breaker, permit in pairs(call.permits) do
    local set = breaker.set
    breaker.trials[call], call.permits[breaker] = nil, nil
    if set.by_page > 0 and blame ~= "request" then
      if failed then add_failure(breaker, call, headers) else breaker.failures = nil end
      if not failed and breaker.state ~= "closed" then go(breaker, "closed") end
    end
    if permit ~= breaker.permit then -- the breaker has changed its state since
      -- A trial may have counted as hung, and was only slow: the next ones get more time.
      if not failed and took >= breaker.patience then breaker.patience = 2 * took end
    elseif blame == "service" or (blame == "page" and set.counts_500 > 0)
      or (blame == "deadline" and breaker == call.short) then
      local slow = set.slow_call > 0 and took >= set.slow_call and not call.uploading
      record(breaker, failed, slow, now)
    end
  end
end
