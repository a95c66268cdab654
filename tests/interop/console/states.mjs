// States of a cluster that are hard to produce, before the stand-in.

import { Fake, KEY } from './fake.mjs'
import { Screen } from './screen.mjs'

export const PAGES = ['map', 'sites', 'traffic', 'edges', 'origins', 'outage', 'purges', 'control', 'load', 'lab']
const WIDTHS = [320, 390, 768, 901, 1100, 1440, 1920, 2560]
const HERE = "document.documentElement.dataset.state === 'live'"

// Runs `check` before a stand-in, and ends it whatever happens.
export const before = (options, check) => async ({ chromium, claim }) => {
  const fake = new Fake(options)
  const url = await fake.listen(0)
  const open = async (page, view) => {
    const screen = await Screen.open(chromium, `${url}/#${page}`, view)
    await screen.becomes(HERE)
    return screen
  }
  try {
    await check({ fake, url, open, claim })
  } finally {
    await fake.end()
  }
}

// What the browser complains about: errors, failed requests, breaches of the policy.
// Leaving a page cancels what it still asks for.
export const troubles = async screen => [...screen.tab.log.troubles.filter(one => !one.includes('(cancelled)')), ...await screen.see('reports')]

async function fits ({ open, claim }) {
  const screen = await open('map', {})
  const wide = []
  for (const page of PAGES) {
    await screen.go(page)
    await screen.becomes("document.querySelector('main').innerText.length > 40")
    for (const width of WIDTHS) {
      await screen.resize(width, width < 700 ? 844 : Math.round(width * 0.6))
      const over = 'document.documentElement.scrollWidth - document.documentElement.clientWidth'
      if (!await screen.becomes(`${over} <= 0`)) wide.push(`${page} at ${width}: ${await screen.see(over)} px too wide`)
    }
  }
  claim(`every page fits from ${WIDTHS[0]} to ${WIDTHS.at(-1)} px`, wide.length === 0, wide.join('\n'))
  const said = await troubles(screen)
  claim('the browser complains about nothing', said.length === 0, said.join('\n'))
}

// The contrast of two colours of the style sheet (WCAG 2).
const CONTRAST = `(ground, ink) => {
  const style = getComputedStyle(document.documentElement)
  const light = name => {
    const [, red, green, blue] = /#(..)(..)(..)/.exec(style.getPropertyValue(name)).map(one => {
      const share = parseInt(one, 16) / 255
      return share <= 0.04045 ? share / 12.92 : ((share + 0.055) / 1.055) ** 2.4
    })
    return 0.2126 * red + 0.7152 * green + 0.0722 * blue
  }
  const [dark, bright] = [light(ground), light(ink)].sort((a, b) => a - b)
  return (bright + 0.05) / (dark + 0.05)
}`

async function looks ({ open, claim }) {
  for (const dark of [false, true]) {
    const screen = await open('map', { dark })
    const weak = []
    for (const [name, least] of [['ink', 5.3], ['quiet', 5.3], ['hit', 5.3], ['miss-text', 5.3], ['fail', 5.3], ['miss', 3]]) {
      const found = await screen.see(`(${CONTRAST})('--ground', '--${name}')`)
      if (found < least) weak.push(`${name}: ${found.toFixed(1)}, less than ${least}`)
    }
    for (const [ground, ink] of [['fail-ground', 'fail'], ['warn-ground', 'miss-text'], ['fail-ground', 'quiet'], ['panel', 'quiet'], ['panel', 'ok']]) {
      if (await screen.see(`(${CONTRAST})('--${ground}', '--${ink}')`) < 4.5) weak.push(`${ink} on ${ground}`)
    }
    claim(`${dark ? 'dark' : 'light'}: every text can be read`, weak.length === 0, weak.join('\n'))
  }
  const calm = await open('map', { calm: true })
  await calm.becomes("/[1-9]/.test(document.querySelector('.region .quiet').innerText)")
  const moving = await calm.see("[...document.querySelectorAll('.world .dots')].map(one => one.getAttribute('d')).join('')")
  claim('with less motion there are all figures, and no travelling dots', moving === '' && /\d %/.test(await calm.text()), moving)
}

async function hundred ({ open, claim }) {
  const screen = await open('map', {})
  await screen.becomes("document.querySelector('.region')")
  const text = await screen.text()
  claim('the map counts edges by region, and those that are down', /1\d edges, \d down/.test(text), text)
  await screen.go('edges')
  await screen.becomes("document.querySelectorAll('.edges tbody').length > 0")
  const rows = () => screen.see("[...document.querySelectorAll('.edges tbody')].map(one => one.innerText)")
  const first = await rows()
  const sick = first.findLastIndex(row => row.includes('unreachable'))
  claim('the list has 50 edges, the sick ones first', first.length === 50 && sick >= 0 && first.slice(0, sick).every(row => row.includes('unreachable')), first.join('\n'))
  await screen.press('more of')
  claim('and 50 more on request', await screen.becomes("document.querySelectorAll('.edges tbody').length === 100"), (await rows()).length)
}

async function barred ({ open, claim }) {
  const screen = await open('map', {})
  await screen.press('Tokyo')
  const bars = "[...document.querySelectorAll('.menu button')].find(one => one.innerText.includes('Cut'))"
  await screen.becomes(bars)
  claim('with --direct nothing can be cut, and the button says why',
    await screen.see(`${bars}.ariaDisabled === 'true' && ${bars}.title.includes('--direct')`), await screen.text())
  await screen.go('origins')
  claim('a foreign origin gets no faults', await screen.becomes("document.body.innerText.includes('cannot inject faults')"), await screen.text())
}

async function lost ({ fake, url, open, claim }) {
  const screen = await open('map', {})
  await screen.becomes("document.querySelector('.region')")
  await fake.end()
  claim('figures stay when the console is gone, with their time',
    await screen.becomes("/does not answer since \\d\\d:\\d\\d:\\d\\d/.test(document.body.innerText) && /\\d %/.test(document.querySelector('.share').innerText)"), await screen.text())
  claim('the state is then unknown', await screen.see("document.querySelector('h1').innerText === 'Status unknown' && document.title.includes('does not answer')"), await screen.text())
  claim('and nothing can be changed', await screen.see("document.querySelector('main').style, getComputedStyle(document.documentElement).getPropertyValue('--ink') !== getComputedStyle(document.querySelector('main')).getPropertyValue('--ink')"), 'the figures do not turn quiet')
  await fake.listen(new URL(url).port)
  claim('it goes on by itself', await screen.becomes(HERE), await screen.text())
}

async function far ({ open, claim }) {
  const screen = await open('map', {})
  claim('a cluster whose origins are not known is shown', await screen.becomes("document.querySelectorAll('.region').length === 3 && /\\d %/.test(document.querySelector('.stats').innerText)"), await screen.text())
  await screen.go('origins')
  claim('with the breakers of its edges', await screen.becomes("document.querySelectorAll('.wires li').length === 3"), await screen.text())
  const said = await troubles(screen)
  claim('without errors', said.length === 0, said.join('\n'))
}

async function broken ({ fake, open, claim }) {
  fake.cut.add('nrt')
  const screen = await open('load', {})
  const beat = setInterval(() => fake.say('cluster', fake.cluster()), 100)
  await screen.see("import('/live.js').then(({ live }) => new Promise(done => live.addEventListener('cluster', () => done(1), { once: true })))")
  clearInterval(beat)
  claim('each page says what is cut', await screen.becomes('/nrt is cut off/.test(document.body.innerText)'), await screen.text())
  await screen.press('Heal')
  claim('and heals it', await screen.becomes("document.querySelector('.notice').innerText === ''") && fake.cut.size === 0, await screen.text())
}

async function text ({ open, claim }) {
  const screen = await open('control', {})
  const name = '<img src=x onerror=alert(1)>'
  claim('names that look like markup stay text', await screen.becomes(`document.body.innerText.includes(${JSON.stringify(name)})`) &&
    await screen.see("document.images.length === 0"), await screen.text())
  claim('values in conflict are next to each other', await screen.becomes('/open all day[^]*closed on Monday/.test(document.body.innerText)'), await screen.text())
  const conflict = await screen.see("document.querySelector('.conflict').innerText")
  claim('only their differences are shown', !conflict.includes('same'), conflict)
  claim('a choice says what it drops', conflict.includes('drops: text = "closed on Monday"; color = "red"'), conflict)
  claim('the value in use is shown', /edges use a mix of them:\s+text = "open all day"\s+color = "red"/.test(conflict), conflict)
  await screen.press('Choose')
  claim('and one can be chosen', await screen.becomes("!document.querySelector('.conflict')"), await screen.text())
}

async function hands ({ open, claim }) {
  const screen = await open('edges', {})
  await screen.becomes("document.querySelector('.edges .opens')")
  await screen.see("document.querySelector('.edges .opens').focus(); document.querySelector('.edges .opens').was = 1; 0")
  const before = await screen.see("document.querySelector('.edges td:nth-child(5)').innerText")
  await screen.becomes(`document.querySelector('.edges td:nth-child(5)').innerText !== ${JSON.stringify(before)}`)
  claim('what has the focus keeps it while figures change', await screen.see('document.activeElement.was === 1'), await screen.see('document.activeElement.outerHTML'))
  await screen.key('Enter', 'Enter', '\r')
  claim('a row opens by the keyboard', await screen.becomes("document.querySelector('.edges').innerText.includes('With twice the memory')"), await screen.text())
  const small = await open('map', { width: 390, height: 844 })
  await small.becomes("document.querySelector('.region')")
  const low = await small.see("[...document.querySelectorAll('main button, .top nav a')].filter(one => one.checkVisibility() && one.getBoundingClientRect().height < 43.5).map(one => one.outerHTML)")
  claim('on a phone a finger hits every button', low.length === 0, low.join('\n'))
}

async function key ({ url, open, claim }) {
  const screen = await open(KEY, {})
  claim('the key leaves the address, and stays for the tab', await screen.see(`!location.href.includes('${KEY}') && sessionStorage.getItem('meridian-key') === '${KEY}'`), await screen.see('location.href'))
  claim('the map is the first page', await screen.see("document.querySelector('main').className === 'page-map'"), url)
}

export const STATES = [
  ['widths', before({}, fits)],
  ['widths with 100 edges', before({ edges: 100, failures: ['origin', 'disk'] }, fits)],
  ['colours and motion', before({}, looks)],
  ['100 edges', before({ edges: 100 }, hundred)],
  ['no links, foreign origin', before({ direct: true, foreign: true }, barred)],
  ['a key in the address', before({}, key)],
  ['disconnected', before({}, lost)],
  ['another host', before({ far: true }, far)],
  ['broken on purpose', before({}, broken)],
  ['names and conflicts', before({}, text)],
  ['keyboard and fingers', before({}, hands)]
]
