-- The circuit breaker of raftreg/mesh/resilience/breaker.py for Envoy, which has none: same states,
-- rules and settings. Each worker thread of Envoy has its own Lua state, and so its own breakers.
-- It counts calls, not attempts: Envoy's retries happen after this filter.
--
-- The settings are in the route (`filter_context`) and are read once. Times are in milliseconds.

local NUMBERS = {
  "row_max", "error_rate_max", "slow_rate_max", "slow_call", "volume_min", "slots", "slot_width",
  "open", "open_factor", "open_max", "open_jitter", "health", "trials_max", "trial_successes_min",
  "trial_patience",
}
-- Largest number of concurrent calls that are tracked. Beyond it the oldest ones are not counted.
local CALLS_MAX = 65536

-- Breakers by key (name and settings), and the present key of each name.
local breakers, keys = {}, {}
local calls, last_call = {}, 0

local function window()
  return {calls = 0, failures = 0, slow = 0, at = 0, slots = {}}
end

-- Return the breaker of a route. A read of the context is expensive, so it happens once per call.
local function found(context)
  local key = context:get("key")
  local breaker = breakers[key]
  if breaker then return breaker end
  local name, set = context:get("name"), {}
  for _, field in ipairs(NUMBERS) do set[field] = tonumber(context:get(field)) end
  if keys[name] then breakers[keys[name]] = nil end -- its settings have changed
  breaker = {
    set = set, state = "closed", permit = 1, row = 0, window = window(), closed_since = -math.huge,
    open = 0, open_until = 0, trials = 0, successes = 0, last_trial = 0,
    patience = set.trial_patience,
  }
  breakers[key], keys[name] = breaker, key
  return breaker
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

-- Return whether a call is allowed now.
local function admit(breaker, now)
  if breaker.state == "closed" then return true end
  if breaker.state == "open" then
    if now < breaker.open_until then return false end
    breaker.successes, breaker.trials = 0, 0
    go(breaker, "half-open")
  elseif breaker.trials >= breaker.set.trials_max then
    -- Trial calls that never end must not keep the breaker half-open forever.
    if now - breaker.last_trial >= breaker.patience then trip(breaker, now) end
    return false
  end
  breaker.trials = breaker.trials + 1
  breaker.last_trial = now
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
  breaker.trials = breaker.trials - 1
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

-- Return whether the call did not reach the service, because of a limit or a missing instance. Such
-- calls are not counted. Responses of the service have `x-envoy-upstream-service-time`.
local function uncalled(headers)
  local reason = headers:get("x-raftreg-reason")
  return (reason == "overload" or reason == "no-healthy-instance")
    and headers:get("x-envoy-upstream-service-time") == nil
end

function envoy_on_request(handle)
  local breaker, now = found(handle:filterContext()), tonumber(handle:timestamp())
  if not admit(breaker, now) then
    local wait = math.max(math.ceil((breaker.open_until - now) / 1000), 1)
    handle:respond(
      {[":status"] = "503", ["x-raftreg-reason"] = "circuit-open", ["retry-after"] = tostring(wait)},
      "circuit-open\n")
    return
  end
  last_call = last_call + 1
  calls[last_call % CALLS_MAX] = {last_call, breaker, breaker.permit, now}
  handle:streamInfo():dynamicMetadata():set("raftreg.breaker", "call", last_call)
end

function envoy_on_response(handle)
  local kept = handle:streamInfo():dynamicMetadata():get("raftreg.breaker")
  if kept == nil then return end -- another filter has responded
  local number = kept["call"]
  local call = calls[number % CALLS_MAX]
  if call == nil or call[1] ~= number then return end
  calls[number % CALLS_MAX] = nil
  local breaker, now = call[2], tonumber(handle:timestamp())
  local headers = handle:headers()
  local failed, took = tonumber(headers:get(":status")) >= 500, now - call[4]
  if call[3] ~= breaker.permit then -- the breaker has changed its state since
    -- A trial may have counted as hung, and was only slow: the next ones get more time.
    if not failed and took >= breaker.patience then breaker.patience = 2 * took end
    return
  end
  if uncalled(headers) then
    if breaker.state == "half-open" then breaker.trials = breaker.trials - 1 end
    return
  end
  local slow_call = breaker.set.slow_call
  record(breaker, failed, slow_call > 0 and took >= slow_call, now)
end
