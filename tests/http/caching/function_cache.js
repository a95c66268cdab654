// Does what the JSON in the header `x-do` says.
export default {
  async fetch(request) {
    const plan = JSON.parse(request.headers.get("x-do") ?? "{}");
    const url = new URL(plan.url ?? request.url, request.url);
    if (plan.showCf) return Response.json(request.cf);
    if (plan.api) {
      const cache = plan.name ? await caches.open(plan.name) : caches.default;
      const key = new URL(plan.key ?? request.url, request.url).href;
      if (plan.api === "delete") return Response.json(await cache.delete(key));
      const cached = await cache.match(key);
      if (cached) return cached;
      const source = plan.noFetch ? new Response("own") : await fetch(url);
      const headers = { "cache-control": "max-age=600", "cache-tag": "own", ...plan.headers };
      const response = new Response(`${await source.text()} ${crypto.randomUUID()}`, { headers });
      await cache.put(key, response.clone());
      return response;
    }
    const headers = new Headers(plan.bulk ? Object.fromEntries(request.headers) : request.headers);
    for (const [name, value] of Object.entries(plan.headers ?? {})) headers.set(name, value);
    return fetch(url, { headers, ...plan.init }).catch((error) => new Response(error.message, { status: 418 }));
  },
};
