// Programs of others before a real cluster, and applications of others behind it.

import { spawnSync } from 'node:child_process'
import fs from 'node:fs'
import path from 'node:path'
import { parseArgs } from 'node:util'

import { Failed, bounded, temporaryFolder } from '../cache-tests/processes.mjs'
import { assets } from './assets.mjs'
import { blog, plainBlog } from './blog.mjs'
import { browse } from './browser.mjs'
import { PYTHON, Stage } from './cdn.mjs'
import { Chromium } from './chromium.mjs'
import { curl } from './curl.mjs'
import { deltas } from './deltas.mjs'
import { django } from './django.mjs'
import { flask } from './flask.mjs'
import { aioquic, browser, ngtcp2 } from './http3.mjs'
import { liveReload } from './live-reload.mjs'
import { Machine } from './machine.mjs'
import { onlyTheSite } from './network.mjs'
import { packages } from './packages.mjs'
import { registry } from './registry.mjs'
import { Report } from './report.mjs'
import { routers } from './routers.mjs'
import { generatedSite } from './site.mjs'

const LIMIT = 600_000 // milliseconds for all of it, which takes a minute on two idle cores

const { values: options } = parseArgs({
  options: {
    meridian: { type: 'string' },
    only: { type: 'string' },
    packages: { type: 'string', default: 'node_modules' },
    python: { type: 'string', default: PYTHON },
    site: { type: 'string' },
    verbose: { type: 'boolean', default: false }
  }
})

const program = name => !spawnSync(name, ['--version']).error
const module = (name, python = PYTHON) => spawnSync(python, ['-c', `import ${name}`]).status === 0

// What checks need, and whether it is there.
const THERE = {
  curl: program('curl'),
  chromium: program('chromium'),
  aioquic: module('aioquic', options.python),
  'ngtcp2-client': program('gtlsclient'),
  'python3-flask': module('flask'),
  'python3-django': module('django'),
  'docker-registry': program('docker-registry'),
  skopeo: program('skopeo'),
  'apt-utils': program('apt-ftparchive'),
  'routers from npm': fs.existsSync(path.join(options.packages, 'hono')),
  zstd: program('zstd'),
  'Vue from npm': fs.existsSync(path.join(options.packages, 'vue-new')),
  'network namespaces': Machine.possible()
}

const ANYWHERE = [
  { name: 'Flask', check: flask, needs: ['chromium', 'python3-flask'] },
  { name: 'live reload', check: liveReload, needs: ['chromium'] },
  { name: 'an image registry', check: registry, needs: ['docker-registry', 'skopeo'] },
  { name: 'apt', check: packages, needs: ['apt-utils'] }
]
const CHECKS = [
  { name: 'curl', check: before(curl), needs: ['curl'] },
  { name: 'a browser', check: before(browse), needs: ['chromium'] },
  { name: 'HTTP/3 by aioquic', check: aioquic, needs: ['aioquic'] },
  { name: 'HTTP/3 by ngtcp2', check: ngtcp2, needs: ['ngtcp2-client'] },
  { name: 'HTTP/3 by a browser', check: browser, needs: ['chromium'] },
  { name: 'routers from npm, in a function', check: routers, needs: ['routers from npm'] },
  { name: 'deltas', check: deltas, needs: ['chromium', 'curl', 'zstd', 'Vue from npm'] },
  { name: 'Django', check: django, needs: ['chromium', 'python3-django'] },
  { name: 'fonts and modules', check: assets, needs: ['chromium', 'python3-django'] },
  { name: 'a blog with rules', check: plainBlog, needs: ['chromium'] },
  { name: 'a blog', check: blog, needs: ['chromium'] },
  ...ANYWHERE,
  ...ANYWHERE.map(({ name, check, needs }) => ({
    name: `${name}, from another machine`,
    check,
    needs: [...needs, 'network namespaces'],
    remote: true
  })),
  {
    name: 'another machine',
    check: onlyTheSite,
    needs: ['curl', 'network namespaces'],
    remote: true
  }
]

// A check of a static site: the cluster begins with empty stores.
function before (check) {
  return async ({ stage, place, claim }) => {
    const site = options.site ?? generatedSite(temporaryFolder())
    const { cluster } = await stage.up(site)
    await check({ cluster, site, place, claim, verbose: options.verbose })
  }
}

// Where clients are: here or at another machine. A browser starts when the first check needs it.
class Place {
  #browser

  constructor (machine) {
    this.machine = machine
  }

  get chromium () {
    this.#browser ??= new Chromium(this.machine?.prefix)
    return this.#browser
  }
}

// Runs one check and prints its report: the number of claims that are false.
async function carryOut ({ name, check }, place) {
  const report = new Report()
  const stage = new Stage(options.meridian, place.machine)
  const begin = Date.now()
  await check({ stage, place, claim: report.claim, python: options.python, packages: path.resolve(options.packages) })
    .catch(error => report.claim('the check comes to its end', false, error.stack))
  await stage.end()
  const seconds = ((Date.now() - begin) / 1000).toFixed(1)
  console.log(`${name} (${seconds} s):\n${report.lines.join('\n')}`)
  return report.broken
}

await bounded(LIMIT, async () => {
  const queue = []
  for (const one of CHECKS.filter(({ name }) => name.includes(options.only ?? ''))) {
    const missing = one.needs.filter(need => !THERE[need])
    if (missing.length === 0) queue.push(one)
    else console.log(`skipped: ${one.name}, not there: ${missing.join(', ')} (--install)`)
  }
  if (queue.length === 0) throw new Failed('nothing to check')
  const here = new Place()
  const machine = queue.some(one => one.remote) ? new Machine() : undefined
  await machine?.ready
  const elsewhere = machine && new Place(machine)
  let broken = 0
  const work = async () => {
    while (queue.length > 0) {
      const next = queue.shift()
      broken += await carryOut(next, next.remote ? elsewhere : here)
    }
  }
  await Promise.all([work(), work()]) // much of their time they wait
  if (broken > 0) console.log(`FAILED: ${broken} claims are false`)
  return broken > 0 ? 1 : 0
})
