// The function of generated sites. It reports what it did in `x-function`.

// The arguments of `fetch` with `x-user` set to `user`, in each way that scripts write it.
const STYLES = {
  none: (url, request) => [new Request(url, request), {}],
  copy(url, request, user) {
    const headers = new Headers(request.headers);
    user ? headers.set("x-user", user) : headers.delete("x-user");
    return [url, { method: request.method, headers }];
  },
  append(url, request, user) {
    const own = new Request(url, request);
    own.headers.delete("x-user");
    if (user) own.headers.append("X-User", user);
    return [own.clone(), {}];
  },
  object(url, request, user) {
    const { "x-user": _, ...others } = Object.fromEntries(request.headers);
    return [url, { method: request.method, headers: user ? { ...others, "x-user": user } : others }];
  },
};

export default {
  async fetch(request, env) {
    const isGuarded = env.GUARDED_PREFIX && new URL(request.url).pathname.startsWith(env.GUARDED_PREFIX);
    if ((env.GUARDS === "true" || isGuarded) && request.headers.get("x-token") !== "sesame") {
      return new Response("members only", { status: 403, headers: { "x-function": "refused" } });
    }
    const skipAccessRules = request.url.includes(".test/skip/");
    const url = request.url
      .replace(/\.test\/(fn|skip)\//, ".test/")
      .replace(/\/\/(?:www\.)?(\w+\.test)\/www\//, "//www.$1/")
      .replace(/\/(\?|$)/, "/index.html$1");
    const user = /session=(\w+)/.exec(request.headers.get("cookie") ?? "")?.[1];
    const [input, init] = STYLES[env.STYLE](url, request, user);
    const own = new Request(input, init);
    // The key has what the function itself adds. The rest is up to the edge.
    const name = env.CACHING.endsWith("-broken") || env.STYLE === "none" ? "all" : `user-${user}`;
    const cf = env.CACHING.startsWith("key") ? { cacheKey: `${url} ${name}` } : undefined;
    const usesApi = env.CACHING.startsWith("api") && request.method === "GET" && !skipAccessRules;
    const cache = usesApi ? await caches.open(name) : undefined;
    const key = env.CACHING === "api-client" ? new Request(request.url, own) : own;
    const cached = await cache?.match(key);
    if (cached) {
      cached.headers.set("x-function", `${request.url} ${new URL(url)} false`);
      return cached;
    }
    // Half of the requests for the own host use `env.ASSETS`, which must make no difference.
    const isAsset = new URL(url).host === new URL(request.url).host && /[02468]\.\d+$/.test(request.headers.get("x-request"));
    const response = await (isAsset ? env.ASSETS : globalThis).fetch(input, { ...init, redirect: "follow", skipAccessRules, cf });
    if (cache && response.status >= 500) {
      const fallback = new Response(`<fallback|${request.headers.get("x-request")}>`, { headers: { "cache-control": "max-age=3600" } });
      await cache.put(key, fallback.clone());
      return fallback;
    }
    if (cache && response.status === 200 && !response.redirected) await cache.put(key, response.clone());
    const skipped = skipAccessRules && !response.redirected;
    response.headers.set("x-function", `${request.url} ${response.url} ${skipped}`);
    return response;
  },
};
