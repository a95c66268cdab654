import { createRemoteJWKSet, jwtVerify } from 'jose'

let keys
export default {
  async fetch(request, env) {
    keys ??= createRemoteJWKSet(new URL('/jwks.json', env.OTHER))
    try {
      const { payload } = await jwtVerify(request.headers.get('authorization').replace('Bearer ', ''), keys)
      return new Response(payload.sub)
    } catch (error) {
      return new Response(error.code ?? String(error), { status: 401 })
    }
  }
}
