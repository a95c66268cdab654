import { createElement as h, Suspense, use } from 'react'
import { renderToReadableStream } from 'react-dom/server'

const Late = ({ text }) => h('p', null, use(text))

export default {
  async fetch(request, env) {
    const text = fetch(`${env.OTHER}/held`).then(response => response.text())
    const main = h('main', null, h(Suspense, { fallback: h('p', null, 'early') }, h(Late, { text })))
    const stream = await renderToReadableStream(h('html', null, h('body', null, main)))
    return new Response(stream, { headers: { 'content-type': 'text/html' } })
  }
}
