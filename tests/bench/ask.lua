-- What wrk asks for, and what it says at the end: one line of JSON.
--
--   wrk ... URL -- same          the URL itself
--   wrk ... URL -- any N         one of N objects below it, by chance
--   wrk ... URL -- popular N     the same, the nth of them in proportion to 1/n
--   wrk ... URL -- new WORD      below it a new path each time
--   wrk ... URL -- post          a POST of 1 KiB
--   wrk ... URL -- sizes N       one of N objects of 1 to 16 KiB by chance, wherever the URL leads

local delay_ms = tonumber(os.getenv("DELAY_MS") or "")
if delay_ms then
   function delay() return delay_ms end
end

function init(args)
   local path, host = wrk.path, wrk.headers["Host"]
   local function ask(name)
      return "GET " .. path .. "/" .. name .. " HTTP/1.1\r\nHost: " .. host .. "\r\n\r\n"
   end
   if args[1] == "any" then
      local count = tonumber(args[2])
      function request() return ask(math.random(count) - 1) end
   elseif args[1] == "popular" then
      local count = tonumber(args[2])
      function request() return ask(math.floor(count ^ math.random())) end
   elseif args[1] == "sizes" then
      local count = tonumber(args[2])
      function request()
         local n = math.random(count) - 1
         path = "/" .. (n % 16 + 1) * 1024
         return ask(n)
      end
   elseif args[1] == "post" then
      wrk.method, wrk.body = "POST", string.rep("x", 1024)
   elseif args[1] == "new" then
      local n = 0
      function request()
         n = n + 1
         return ask(args[2] .. "-" .. n)
      end
   end
end

function done(summary, latency)
   local errors = 0
   for _, count in pairs(summary.errors) do errors = errors + count end
   io.write(string.format(
      '{"requests": %d, "errors": %d, "seconds": %f, "p50": %f, "p99": %f, "p999": %f}\n',
      summary.requests, errors, summary.duration / 1e6,
      latency:percentile(50), latency:percentile(99), latency:percentile(99.9)))
end
