// The same kind of shop with itty-router.

import { AutoRouter, cors, error, json, withContent } from 'itty-router'

const { preflight, corsify } = cors({ origin: 'https://shop.example' })
const router = AutoRouter({ before: [preflight], finally: [corsify] })

router
  .get('/', () => 'hello')
  .get('/api/items/:id', ({ id, query }) => ({ id, sort: query.sort }))
  .post('/api/items', withContent, ({ content }) => json({ made: content }, { status: 201 }))
  .get('/files/:path+', ({ path }) => path)
  .get('/origin/*', request => fetch(request.url.replace('/origin', '')))
  .get('/teapot', () => error(418, 'short and stout'))
  .get('/broken', () => { throw new Error('on purpose') })

export default router
