// A shop with Hono, and the middleware that comes with it.

import { Hono } from 'hono'
import { basicAuth } from 'hono/basic-auth'
import { getCookie, setCookie, setSignedCookie, getSignedCookie } from 'hono/cookie'
import { cors } from 'hono/cors'
import { etag } from 'hono/etag'
import { HTTPException } from 'hono/http-exception'
import { sign, verify } from 'hono/jwt'
import { secureHeaders } from 'hono/secure-headers'
import { streamText } from 'hono/streaming'

const SECRET = 'hunter2'
const app = new Hono()

app.use('*', secureHeaders())
app.use('/api/*', cors({ origin: 'https://shop.example', allowMethods: ['GET', 'POST'] }))
app.use('/admin/*', basicAuth({ username: 'admin', password: SECRET }))
app.get('/etag', etag(), c => c.text('same'))

app.get('/', c => c.html('<h1>Shop</h1>'))
app.get('/api/items/:id{[0-9]+}', c => c.json({ id: Number(c.req.param('id')), sort: c.req.query('sort') }))
app.post('/api/items', async c => c.json({ made: await c.req.json() }, 201))
app.post('/form', async c => {
  const { name, file } = await c.req.parseBody()
  return c.text(`${name} ${file?.size ?? 0}`)
})
app.get('/admin/panel', c => c.text('welcome'))
app.get('/visits', async c => {
  const visits = Number(getCookie(c, 'visits') ?? 0) + 1
  setCookie(c, 'visits', String(visits), { httpOnly: true, path: '/' })
  await setSignedCookie(c, 'kept', 'value', SECRET)
  return c.text(`${visits} ${await getSignedCookie(c, SECRET, 'kept')}`)
})
app.get('/token', async c => {
  const token = await sign({ sub: 'ann' }, SECRET, 'HS256')
  return c.json(await verify(token, SECRET, 'HS256'))
})
app.get('/stream', c => streamText(c, async stream => {
  for (const word of ['one ', 'two ', 'three']) await stream.write(word)
}))
app.get('/origin/*', async c => {
  const response = await fetch(new URL(c.req.path.slice('/origin'.length), c.req.url))
  return new Response(response.body, response)
})
app.get('/teapot', () => { throw new HTTPException(418, { message: 'short and stout' }) })
app.get('/broken', () => { throw new Error('on purpose') })
app.onError((error, c) => error instanceof HTTPException ? error.getResponse() : c.text(`sorry: ${error.message}`, 500))
app.notFound(c => c.text('not here', 404))

export default app
