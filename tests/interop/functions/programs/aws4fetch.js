import { AwsClient } from 'aws4fetch'

export default {
  async fetch(request, env) {
    const aws = new AwsClient({ accessKeyId: 'ID', secretAccessKey: 'SECRET', service: 's3', region: 'us-east-1' })
    const url = env.OTHER + new URL(request.url).pathname
    // The test sets the time, so that each request has another signature.
    const signing = { datetime: request.headers.get('x-time') }
    const cf = { cacheKey: url, cacheTtl: 3600, cacheEverything: true }
    if (url.endsWith('/sign')) return fetch(await aws.sign(url, { aws: signing }), { cf })
    if (url.endsWith('/fetch')) return aws.fetch(url, { aws: signing, cf })
    const cached = await caches.default.match(request)
    if (cached) return cached
    const response = await aws.fetch(url, { aws: signing })
    await caches.default.put(request, response.clone())
    return response
  }
}
