import { Hono } from 'hono'
import { cache } from 'hono/cache'
import { compress } from 'hono/compress'
import { jwt, sign } from 'hono/jwt'
import { streamSSE, streamText } from 'hono/streaming'

const app = new Hono()
app.get('/login', async c => c.text(await sign({ sub: 'anna' }, 'a-secret')))
app.get('/me', jwt({ secret: 'a-secret', alg: 'HS256' }), c => c.text(c.get('jwtPayload').sub))
app.get('/compressed', compress(), c => c.text('text '.repeat(2000)))
const cached = cache({ cacheName: 'app', cacheControl: 'max-age=3600', vary: 'accept-encoding', wait: true })
app.get('/cached', cached, c => c.text(crypto.randomUUID()))
app.get('/both', cached, compress(), c => c.text(crypto.randomUUID().repeat(100)))
app.get('/events', c => streamSSE(c, async stream => {
  await stream.writeSSE({ data: 'early' })
  await stream.writeSSE({ data: await (await fetch(`${c.env.OTHER}/held`)).text() })
}))
app.get('/text', c => streamText(c, async stream => {
  await stream.writeln('early')
  await stream.pipe((await fetch(`${c.env.OTHER}/held`)).body)
}))
export default app
