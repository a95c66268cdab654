// Headless Chromium, controlled through the DevTools protocol. That goes over two pipes (file
// descriptors 3 and 4): no port, no library.

import path from 'node:path'

import { PATIENCE, becomesTrue, within } from '../../scripts/support.mjs'
import { Failed, Process, temporaryFolder } from '../cache-tests/processes.mjs'
import { Requests } from './requests.mjs'

// As root, Chromium raises its own priority, and then starves the servers under test.
const NORMAL_PRIORITY = process.getuid() === 0 ? ['setpriv', '--bounding-set=-sys_nice', '--inh-caps=-sys_nice'] : []

export class Chromium {
  #waiting = new Map()
  #listeners = new Map() // by the session of a tab
  #number = 0

  // `prefix`: of the command, to run it elsewhere. `more`: further options.
  constructor (prefix = [], more = [], program = 'chromium') {
    const folder = temporaryFolder()
    // Root has no sandbox; containers often have no room for shared memory.
    this.process = new Process('chromium', [...prefix, ...NORMAL_PRIORITY, program, '--headless=new', '--no-sandbox',
      '--disable-dev-shm-usage', '--disable-gpu', '--no-first-run', '--disable-extensions',
      '--disable-background-networking', '--disable-component-update', '--disable-sync',
      // Each window would render these parts of its address bar, at a higher cost than the page.
      '--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup,WebUIOmniboxFullPopup,PreloadTopChromeWebUI,InitialWebUI,WebUIReloadButton',
      '--remote-debugging-pipe', `--user-data-dir=${path.join(folder, 'profile')}`, ...more, 'about:blank'],
    { group: true, stdio: ['ignore', 'pipe', 'pipe', 'pipe', 'pipe'], env: { HOME: folder } })
    const [, , , orders, events] = this.process.child.stdio
    let text = ''
    events.setEncoding('utf8').on('data', more => {
      text += more
      const messages = text.split('\0')
      text = messages.pop()
      for (const message of messages) this.#receive(JSON.parse(message))
    })
    orders.on('error', () => {}) // it has ended: `send` times out
  }

  #receive (message) {
    const { resolve, reject } = this.#waiting.get(message.id) ?? {}
    this.#waiting.delete(message.id)
    if (message.id === undefined) this.#listeners.get(message.sessionId)?.(message)
    else if (message.error) reject(new Failed(`chromium: ${message.error.message}`))
    else resolve(message.result)
  }

  send (method, params = {}, sessionId) {
    const answer = new Promise((resolve, reject) => {
      this.#waiting.set(++this.#number, { resolve, reject })
      const order = JSON.stringify({ id: this.#number, method, params, sessionId })
      this.process.child.stdio[3].write(`${order}\0`)
    })
    return within(PATIENCE, answer, `${method}\n${this.process.said}\n`)
  }

  // A tab of a new visitor: it shares no cookies and no stored responses with others. With the `context`
  // of another tab it is the same visitor's.
  async tab (context) {
    const browserContextId = context ?? (await this.send('Target.createBrowserContext')).browserContextId
    const { targetId } = await this.send('Target.createTarget',
      { url: 'about:blank', browserContextId })
    const { sessionId } = await this.send('Target.attachToTarget', { targetId, flatten: true })
    const close = async () => {
      await this.send('Target.closeTarget', { targetId })
      this.#listeners.delete(sessionId)
    }
    const tab = new Tab((method, params) => this.send(method, params, sessionId), browserContextId, close)
    this.#listeners.set(sessionId, message => tab.receive(message))
    for (const domain of ['Network', 'Page', 'Runtime', 'Log']) await tab.send(`${domain}.enable`)
    return tab
  }

  end () {
    return this.process.end()
  }
}

class Tab {
  #log = new Requests()

  constructor (send, context, close) {
    this.send = send
    this.context = context
    this.close = close
  }

  get log () {
    return this.#log
  }

  receive (message) {
    this.#log.receive(message)
  }

  // What is requested from the order on, until nothing is in flight any more.
  async load (order) {
    this.#log = new Requests()
    await order()
    await this.#log.quiet()
    return this.#log
  }

  // The page that an order leads to, once it and its parts are complete.
  async page (order) {
    this.#log = new Requests()
    const log = this.#log
    await order()
    await within(PATIENCE, log.loaded, `the page\n${log.troubles.join('\n')}\n`)
    const url = await this.evaluate('location.href')
    const text = await this.evaluate('document.body.innerText')
    const requests = log.requests.map(one => `${one.status} ${one.url}`)
    const seen = [url, ...requests, text].join('\n')
    return { url, text, seen, requests: log.requests, troubles: log.troubles }
  }

  open (url) {
    return this.page(() => this.send('Page.navigate', { url }))
  }

  click (selector) {
    return this.page(() => this.evaluate(`document.querySelector('${selector}').click()`))
  }

  // Fills in the fields of a form by their names, and submits it.
  submit (values, form = 'form') {
    return this.page(() => this.evaluate(`{
      const form = document.querySelector('${form}')
      for (const [name, value] of Object.entries(${JSON.stringify(values)})) {
        form.elements[name].value = value
      }
      form.querySelector('[type=submit]').click()
    }`))
  }

  // The value of an expression, or of the promise that it gives.
  async evaluate (expression) {
    const { result, exceptionDetails } = await this.send('Runtime.evaluate',
      { expression, awaitPromise: true, returnByValue: true })
    if (exceptionDetails) {
      throw new Failed(`${expression}: ${exceptionDetails.exception?.description}`)
    }
    return result.value
  }

  // Whether an expression becomes true, also on a page that reloads meanwhile.
  becomes (expression, patience) {
    return becomesTrue(expression, () => this.evaluate(expression), patience)
  }
}
