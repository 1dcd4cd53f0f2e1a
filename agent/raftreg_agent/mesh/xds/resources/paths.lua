-- Permissions apply to the decoded path and to the path as a lenient backend reads it
-- (raftreg/mesh/intention.py). Envoy compares paths without decoding, so this filter writes both
-- into headers for the next filters. Values that the caller sends there are replaced.

local function decoded(path)
  return (path:gsub("%%(%x%x)", function(hex) return string.char(tonumber(hex, 16)) end))
end

-- Remove dot segments (RFC 3986, section 5.2.4). A backslash counts as a slash, and the rest of a
-- segment after a semicolon is removed.
local function lenient(path)
  if not path:find("[;\\]") and not path:find("//", 1, true) and not path:find("/.", 1, true) then
    return path
  end
  local kept, last = {}, ""
  for segment in (path:gsub("\\", "/") .. "/"):gmatch("([^/]*)/") do
    last = segment:gsub(";.*", "")
    if last == ".." then
      kept[#kept] = nil
    elseif last ~= "" and last ~= "." then
      kept[#kept + 1] = last
    end
  end
  local open = #kept > 0 and (last == "" or last == "." or last == "..")
  return "/" .. table.concat(kept, "/") .. (open and "/" or "")
end

-- Headers can't contain control characters. Paths in permissions never do.
local function put(headers, name, path)
  headers:replace(name, (path:gsub("%c", "\127")))
end

function envoy_on_request(handle)
  local headers = handle:headers()
  local path = decoded(headers:get(":path"):match("^[^?#]*"))
  put(headers, "x-raftreg-path", path)
  put(headers, "x-raftreg-path-read", lenient(path))
end
