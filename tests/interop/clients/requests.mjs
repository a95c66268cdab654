// The requests of a page, as the DevTools protocol reports them, in their order; a redirect and its
// target are two.

import { waitUntil } from '../../scripts/support.mjs'

const QUIET = 500 // milliseconds without a request in flight: the page is there

export class Requests {
  requests = []
  troubles = []
  #open = new Map() // by the browser's id: the request that is in flight
  #extra = new Map() // what came over the network, perhaps before the response
  #last = Date.now()
  #begun = false
  #loading = new Set() // frames
  #complete = () => {}
  loaded = new Promise(resolve => { this.#complete = resolve }) // the page and its parts

  receive ({ method, params }) {
    const handler = this[method]
    if (!handler) return
    this.#last = Date.now()
    handler.call(this, params)
  }

  async quiet () {
    await waitUntil('the page has no request in flight', () =>
      this.#begun && this.#loading.size === 0 && this.#open.size === 0 && Date.now() - this.#last >= QUIET)
    for (const one of this.requests) {
      const [asked, answered] = [one.asked?.shift(), one.answered?.shift()]
      one.fromNetwork = answered !== undefined
      one.conditional = asked !== undefined && Object.keys(asked).some(name =>
        ['if-none-match', 'if-modified-since'].includes(name.toLowerCase()))
      if (answered) {
        one.status = answered.statusCode // the response says 200 where the wire said 304
        one.fields = lower(answered.headers)
      }
    }
  }

  #extras (id) {
    if (!this.#extra.has(id)) this.#extra.set(id, { asked: [], answered: [] })
    return this.#extra.get(id)
  }

  'Network.requestWillBeSent' ({ requestId, request, redirectResponse }) {
    if (!/^http/.test(request.url)) return
    this.#begun = true
    if (redirectResponse) this.#note(requestId, redirectResponse)
    const one = { url: request.url, status: 0, fields: {}, ...this.#extras(requestId) }
    this.requests.push(one)
    this.#open.set(requestId, one)
  }

  'Network.requestWillBeSentExtraInfo' ({ requestId, headers }) {
    this.#extras(requestId).asked.push(headers)
  }

  'Network.responseReceivedExtraInfo' ({ requestId, statusCode, headers }) {
    this.#extras(requestId).answered.push({ statusCode, headers })
  }

  'Network.responseReceived' ({ requestId, response }) {
    this.#note(requestId, response)
  }

  #note (requestId, response) {
    const one = this.#open.get(requestId)
    if (!one) return
    one.status = response.status
    one.fields = lower(response.headers)
    if (response.status >= 400) this.troubles.push(`${response.status} ${response.url}`)
  }

  'Network.loadingFinished' ({ requestId }) {
    this.#open.delete(requestId)
  }

  'Network.loadingFailed' ({ requestId, errorText, canceled }) {
    const one = this.#open.get(requestId)
    this.#open.delete(requestId)
    if (one) this.troubles.push(`${errorText}${canceled ? ' (cancelled)' : ''} ${one.url}`)
  }

  'Page.frameStartedLoading' ({ frameId }) {
    this.#loading.add(frameId)
  }

  'Page.frameStoppedLoading' ({ frameId }) {
    this.#loading.delete(frameId)
  }

  'Page.loadEventFired' () {
    this.#complete()
  }

  'Runtime.exceptionThrown' ({ exceptionDetails }) {
    const { text, exception } = exceptionDetails
    this.troubles.push(`exception: ${text} ${exception?.description ?? ''}`)
  }

  'Runtime.consoleAPICalled' ({ type, args }) {
    if (type === 'error') this.troubles.push(`console: ${args.map(one => one.value).join(' ')}`)
  }

  'Log.entryAdded' ({ entry }) {
    if (entry.level === 'error') this.troubles.push(`log: ${entry.text} ${entry.url ?? ''}`)
  }
}

const lower = headers => Object.fromEntries(
  Object.entries(headers).map(([name, value]) => [name.toLowerCase(), value]))
