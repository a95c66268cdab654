// Fonts, styles, modules and data for pages of other sites, which browsers accept only with CORS
// fields: `/open/` allows every site, `/named/` the one that asks. `/page` is such a page: it loads
// all of them from the address in its query.

import fs from 'node:fs'
import http from 'node:http'

const [port, font] = process.argv.slice(2)
const FILES = {
  'style.css': ['text/css', '@font-face { font-family: shared; src: url(font.woff) }'],
  'font.woff': ['font/woff', fs.readFileSync(font)],
  'app.js': ['text/javascript', "import { part } from './part.js'\nwindow.part = part"],
  'part.js': ['text/javascript', "export const part = 'imported'"],
  'data.json': ['application/json', '{"value":"fetched"}']
}

const page = assets => `<!doctype html><title>Shop</title><link rel="icon" href="data:,">
<link rel="stylesheet" crossorigin href="${assets}/style.css">
<script type="module" src="${assets}/app.js"></script><p>text</p>`

http.createServer((request, response) => {
  const { pathname, searchParams } = new URL(request.url, 'http://localhost')
  const answer = (status, fields, content) => response.writeHead(status, fields).end(content)
  if (pathname === '/page') {
    return answer(200, { 'Content-Type': 'text/html' }, page(searchParams.get('assets')))
  }
  const [, access, name] = pathname.split('/')
  const [type, content] = FILES[name] ?? []
  if (!type) return answer(404, {})
  const cors = access === 'open'
    ? { 'Access-Control-Allow-Origin': '*' }
    : { 'Access-Control-Allow-Origin': request.headers.origin ?? 'null', Vary: 'Origin' }
  answer(200, { ...cors, 'Content-Type': type, 'Cache-Control': 'max-age=600' }, content)
}).listen(Number(port), '127.0.0.1')
