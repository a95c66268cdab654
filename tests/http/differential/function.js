// The function of generated sites. It changes the request and the response.

export default {
  async fetch(request, env) {
    const own = new Request(request);
    if (env.TENANT) own.headers.set("x-tenant", env.TENANT);
    const response = await fetch(own);
    response.headers.append("function-runs", "1");
    return response;
  },
};
