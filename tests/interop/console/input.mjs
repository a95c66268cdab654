// What all pages share: the skip link, repeated clicks and keys, and errors that go with their cause.

import { before } from './states.mjs'
import { showsText } from './traffic.mjs'

const HAS_ERROR = "document.querySelector('main').innerText.includes('not now')"
const findButton = text => `[...document.querySelectorAll('main button')].find(one => one.innerText.startsWith('${text}'))`

// Counts the requests that change something when the page sends them.
const recordChanges = screen => screen.see(`{
  const original = fetch
  window.changes = []
  window.fetch = (path, options) => { if (options.method && options.method !== 'GET') changes.push(options.method); return original(path, options) }
}`)

async function checkSkip ({ open, claim }) {
  const screen = await open('purges', {})
  await screen.key('Tab')
  claim('the first stop is the skip link', await screen.see("document.activeElement.innerText === 'Skip to the page'"))
  await screen.key('Enter', 'Enter', '\r')
  await screen.key('Tab')
  claim('it leads to the first field of the same page', await screen.see("location.hash === '#purges' && document.activeElement.name === 'kind'"), await screen.text())
}

async function checkRepeats ({ open, claim }) {
  const screen = await open('load', {})
  // The second click comes when the page has shown the result of the first.
  const doubleClick = async (text, result) => {
    const [x, y] = await screen.see(`{ const { left, top } = ${findButton(text)}.getBoundingClientRect(); [left + 9, top + 9] }`)
    for (const clickCount of [1, 2]) {
      for (const type of ['mousePressed', 'mouseReleased']) await screen.tab.send('Input.dispatchMouseEvent', { type, x, y, button: 'left', clickCount })
      if (clickCount === 1) await screen.becomes(`${result} && !document.querySelector('button[aria-busy]')`)
    }
    return screen.see('changes.splice(0).join()')
  }
  await recordChanges(screen)
  const sent = await doubleClick('Start', "!document.querySelector('main').innerText.includes('No load test yet')")
  claim('a double click on Start does not stop the load', sent === 'POST', sent)
  claim('and Start keeps the focus', await screen.see("document.activeElement.innerText === 'Start'"))
  await screen.go('edges')
  claim('nor does one on Drain undrain', await doubleClick('Drain', findButton('Undrain')) === 'PUT')
  await screen.tab.send('Input.dispatchKeyEvent', { type: 'keyDown', key: 'Enter', code: 'Enter', text: '\r', autoRepeat: true })
  claim('nor does a key that is held', await screen.see('changes.length === 0'))
  await screen.key('Enter', 'Enter', '\r')
  claim('a new press does', await screen.see('changes.length === 1'))
}

async function checkErrors ({ fake, open, claim }) {
  const answer = fake.answer
  let isRefused = () => false
  fake.answer = (method, url, body) => isRefused(method, url.pathname) ? [503, { detail: 'not now' }] : answer.call(fake, method, url, body)
  const screen = await open('map', { calm: true })
  const refuse = async (button, select = method => method !== 'GET') => {
    isRefused = select
    await screen.press(button)
    claim(`${button} shows its error`, await screen.becomes(HAS_ERROR), await screen.text())
    isRefused = () => false
  }
  const isGone = async name => claim(name, await screen.becomes(`!${HAS_ERROR}`), await screen.text())
  for (const [page, button] of [['origins', 'Open'], ['control', 'Choose']]) {
    await screen.go(page)
    await refuse(button)
    await screen.press(button)
    await isGone('which goes when it works')
  }
  for (const [page, button, select] of [['purges', 'Purge'], ['lab', 'Start'], ['outage', 'Check again', (_, path) => path === '/v1/outage']]) {
    fake.failures = ['quorum']
    await screen.go(page)
    await showsText(screen, '.banner', 'no quorum')
    await refuse(button, select)
    fake.failures = []
    fake.repeat()
    await isGone('which goes when the cluster recovers')
  }
  await screen.go('purges')
  await showsText(screen, '.title', 'applied at')
  isRefused = (_, path) => path === '/v1/purges'
  fake.repeat()
  claim('a list that cannot be read says so', await screen.becomes(HAS_ERROR), await screen.text())
  isRefused = () => false
  fake.repeat()
  await isGone('until it can')
}

export const INPUT_STATES = [
  ['input: the skip link', before({}, checkSkip)],
  ['input: repeats', before({}, checkRepeats)],
  ['input: errors', before({}, checkErrors)]
]
