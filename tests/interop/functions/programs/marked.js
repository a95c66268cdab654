import { marked } from 'marked'

export default {
  async fetch(request) {
    const source = await (await fetch(request)).text()
    return new Response(marked.parse(source), { headers: { 'content-type': 'text/html' } })
  }
}
