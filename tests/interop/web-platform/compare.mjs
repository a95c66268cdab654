// See `run`. Each test file becomes one module, which a new edge and a new Node.js process run.
import { spawn, spawnSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import { once } from 'node:events'
import fs from 'node:fs'
import http from 'node:http'
import path from 'node:path'
import { text } from 'node:stream/consumers'

import { freePorts, waitUntil } from '../../scripts/support.mjs'

const SUITES = ['streams', 'fetch/api/headers', 'url', 'encoding', 'WebCryptoAPI']
// Crash tests, proposals, and tests that need a browser, a server or a second realm.
const SKIPPED = /crash|tentative|idlharness|owning-type|transferable|header-values|(replacement|unsupported)-encodings/
// Tests of algorithms that the manual does not list.
const UNLISTED = /Ed448|X448|ML-DSA|ML-KEM|AES-OCB|ChaCha20|KMAC|brotli/
const GOAL = 0.95
// Headers miss it: released functions rely on snapshot iteration and on `new Headers(null)`.

const [binary, work, checkout, ...chosen] = process.argv.slice(2)
const read = file => fs.readFileSync(path.join(checkout, file), 'utf8')

// Runs in the runtime under test. The result maps the name of each test to its error, or to null.
function runTests (scripts, resources) {
  return new Promise(resolve => {
    const results = {}
    const fetch = async name => ({ json: async () => JSON.parse(resources[name]) })
    const GLOBAL = { isWindow: () => false, isWorker: () => false, isShadowRealm: () => false }
    Object.assign(globalThis, { self: globalThis, location: { search: '', pathname: '/test' }, fetch, GLOBAL })
    globalThis.module = globalThis.exports = undefined // or libraries do not define their globals
    let [count, seen] = [0, -1]
    const finish = () => { clearInterval(watchdog); resolve(JSON.stringify(results)) }
    const watchdog = setInterval(() => { if (seen === count) finish(); seen = count }, 10_000)
    globalThis.eval(scripts[0])
    globalThis.setup({ allow_uncaught_exception: true })
    globalThis.add_result_callback(({ name, status, message }) => { count++; results[name] ??= status === 0 ? null : `${message}` })
    globalThis.add_completion_callback(finish)
    try { globalThis.eval(scripts.slice(1).join(';\n')) } catch (error) { results.setup = `${error}` }
  })
}

// Long files name ranges of their tests, each of which fits the CPU limit.
const listRanges = file => read(file).match(/(?<=^\/\/ META: variant=)\?\d+-\w+/gm) ?? ['']

function writeCall (file, range) {
  const locate = name => name.startsWith('/') ? name : path.join(path.dirname(file), name)
  const included = [...read(file).matchAll(/^\/\/ META: script=(\S+)/gm)].map(match => locate(match[1]))
  // sab.js gets its SharedArrayBuffer from WebAssembly.
  const scripts = ['resources/testharness.js', ...included, file].map(name =>
    name === '/common/sab.js' ? 'const createBuffer = (type, ...rest) => new self[type](...rest)' : read(name))
  if (range) scripts[0] += `;location.search = '${range}'`
  const names = scripts.slice(1).join().match(/(?<=["'])resources\/[\w-]+\.json/g) ?? []
  const resources = Object.fromEntries(names.map(name => [name, read(locate(name))]))
  return `(${runTests})(${JSON.stringify(scripts)}, ${JSON.stringify(resources)})`
}

function runInNode (call) {
  const saved = path.join(work, `node-${createHash('sha256').update(process.version + call).digest('hex')}.json`)
  const input = `process.on('uncaughtException', () => {});
    ${call}.then(results => { require('fs').writeFileSync(${JSON.stringify(saved)}, results); process.exit() })`
  if (!fs.existsSync(saved)) spawnSync(process.execPath, { input, stdio: ['pipe', 'ignore', 'ignore'] })
  return fs.existsSync(saved) ? JSON.parse(fs.readFileSync(saved)) : {}
}

async function runInEdge (call) {
  const [port, config] = [...freePorts(1), path.join(work, 'edge.toml')]
  fs.writeFileSync(path.join(work, 'test.js'), `export default { fetch: async () => new Response(await ${call}) }`)
  fs.writeFileSync(config, `name = "edge-1"
    region = "fra"
    listen = "127.0.0.1:${port}"
    admin = "127.0.0.1:0"
    peers = { unused = "127.0.0.1:${origin.address().port}" }
    origin = [{ name = "unused" }]
    functions = { turn = "1s", cpu = "1m", time = "20m", start = "10s", memory = "512MiB", body = "16MiB", share = 1.0 }
    site = [{ name = "tests", default = true, origins = ["unused"], function = { file = "test.js" } }]`)
  const edge = spawn(binary, ['edge', '--config', config], { stdio: ['ignore', 'ignore', 'pipe'] })
  const log = text(edge.stderr)
  try {
    const [response] = await waitUntil('the edge responds', () => {
      if (edge.exitCode !== null || edge.signalCode !== null) return []
      return once(http.get({ host: '127.0.0.1', port, agent: false }), 'response')
    })
    if (!response) throw new Error(`the edge exited: ${await log}`)
    return response.statusCode === 200 ? JSON.parse(await text(response)) : { setup: await text(response) }
  } finally { edge.kill('SIGKILL') }
}

function listFiles (suite) {
  const names = suite.endsWith('.js') ? [''] : fs.readdirSync(path.join(checkout, suite), { recursive: true })
  return names.map(name => path.join(suite, name)).filter(file => file.endsWith('.any.js') && !SKIPPED.test(file)).sort()
}

const origin = http.createServer((_request, response) => response.writeHead(404).end()).listen(0, '127.0.0.1').unref()
await once(origin, 'listening')
fs.mkdirSync(work, { recursive: true })
const failures = fs.openSync(path.join(work, 'failures.txt'), 'w')
for (const suite of chosen.length > 0 ? chosen : SUITES) {
  let [passed, total] = [0, 0]
  for (const file of listFiles(suite)) {
    const [theirs, ours] = [{}, {}]
    for (const range of listRanges(file)) {
      const call = writeCall(file, range)
      Object.assign(theirs, runInNode(call))
      Object.assign(ours, await runInEdge(call))
    }
    const expected = Object.keys(theirs).filter(name => theirs[name] === null && !UNLISTED.test(name))
    const failed = expected.filter(name => ours[name] !== null)
    for (const name of failed) fs.writeSync(failures, `${file}: ${JSON.stringify([name, ours[name] ?? ours.setup ?? 'no result'])}\n`)
    if (failed.length > 0 || expected.length === 0) console.log(`  ${file}: ${expected.length - failed.length} of ${expected.length}`)
    passed += expected.length - failed.length
    total += expected.length
  }
  console.log(`${suite}: ${passed} of the ${total} that Node.js ${process.version} passes (${(100 * passed / total).toFixed(1)} %)`)
  if (!(passed / total >= GOAL)) process.exitCode = 1
}
