// Deploys each of `programs` to one cluster, and checks it with the same packages in Node.js.
import assert from 'node:assert/strict'
import { execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { after, before, describe, it } from 'node:test'
import { promisify } from 'node:util'

import aws4 from 'aws4'
import { build } from 'esbuild'
import { exportJWK, generateKeyPair, jwtVerify, SignJWT } from 'jose'
import { marked } from 'marked'

const binary = process.argv[2]
const home = mkdtempSync(`${tmpdir()}/functions-`)
const keys = await generateKeyPair('RS256')
const markdown = Array.from({ length: 210 }, (_, n) =>
  `## Part ${n}\n\nA paragraph with *emphasis*, \`code\` and [a link](/page/${n}), which goes on for a while, ` +
  'as the paragraphs of a manual do.\n\n- the first item\n- the **second** item\n\n' +
  '| key | value |\n|---|---|\n| größe | 1 |\n\n```js\nconst a = 1 < 2\n```\n\n').join('')
/** The requests that the other host has received. */
const received = []
let held, cluster, edge, origin, other

async function listen(handler) {
  const server = createServer(handler).listen(0, '127.0.0.1')
  await once(server, 'listening')
  return `http://127.0.0.1:${server.unref().address().port}`
}

/** Checks a request with another implementation of Signature V4. */
function hasValidSignature({ url, headers }) {
  const names = /SignedHeaders=([^,]+)/.exec(headers.authorization)?.[1].split(';') ?? []
  const signed = Object.fromEntries(names.map(name => [name, headers[name]]))
  const request = { path: url, service: 's3', region: 'us-east-1', headers: signed }
  return aws4.sign(request, { accessKeyId: 'ID', secretAccessKey: 'SECRET' }).headers.Authorization === headers.authorization
}

async function serveOtherHost(request, response) {
  received.push(request)
  if (request.url === '/held') response.setHeader('cache-control', 'no-store').end(await held)
  else if (request.url === '/jwks.json') response.end(JSON.stringify({ keys: [await exportJWK(keys.publicKey)] }))
  else if (hasValidSignature(request)) response.end(`object ${received.length}`)
  else response.writeHead(403).end('wrong signature')
}

const meridian = (...words) => promisify(execFile)(binary, [...words, '--dir', `${home}/cluster`])
const get = (path, headers) => fetch(edge + path, { headers })
const bearer = token => ({ authorization: `Bearer ${token}` })

async function read(path, headers, status = 200) {
  const response = await get(path, headers)
  const text = await response.text()
  assert.equal(response.status, status, text)
  return text
}

async function deploy(name) {
  const outfile = `${home}/${name}.js`
  await build({ entryPoints: [`programs/${name}.js`], bundle: true, format: 'esm', outfile })
  await meridian('function', 'deploy', 'default', outfile, '--env', `OTHER=${other}`, '--fetch-origin', other)
}

/** The other host responds only once the client has the early part, so a buffered response never ends. */
async function checkStreaming(path) {
  let release, text = ''
  held = new Promise(resolve => { release = resolve })
  for await (const part of (await get(path)).body.pipeThrough(new TextDecoderStream())) {
    text += part
    if (text.includes('early')) release('released')
  }
  assert.match(text, /early.*released/s)
}

async function checkCaching(path) {
  const readAt = second => read(path, { 'x-time': `20260101T00000${second}Z` })
  const first = await readAt(1)
  assert.equal(await readAt(2), first)
  await meridian('purge', path, '--wait', 'effective')
  assert.notEqual(await readAt(3), first)
}

describe('functions', () => {
  before(async () => {
    origin = await listen((_, response) => response.end(markdown))
    other = await listen(serveOtherHost)
    const words = ['up', origin, '--regions', 'fra', '--replicas', '1', '--port', '0', '--dir', `${home}/cluster`]
    cluster = spawn(binary, words, { stdio: ['ignore', 'pipe', 'inherit'] })
    await Promise.race([once(cluster.stdout, 'data'), once(cluster, 'exit')])
    edge = JSON.parse(readFileSync(`${home}/cluster/cluster.json`)).edges[0].url
  })

  after(async () => {
    if (cluster.kill()) await once(cluster, 'exit')
    rmSync(home, { recursive: true })
  })

  describe('Hono', () => {
    before(() => deploy('hono'))
    it('jwt', async () => {
      const token = await read('/login')
      await jwtVerify(token, Buffer.from('a-secret'))
      assert.equal(await read('/me', bearer(token)), 'anna')
      await read('/me', bearer(await new SignJWT().setProtectedHeader({ alg: 'HS256' }).sign(Buffer.from('other'))), 401)
    })
    it('compress', async () => {
      for (const encoding of ['gzip', 'deflate', 'identity']) {
        const response = await get('/compressed', { 'accept-encoding': encoding })
        assert.equal(response.headers.get('content-encoding') ?? 'identity', encoding)
        assert.equal(await response.text(), 'text '.repeat(2000))
      }
    })
    it('cache', () => checkCaching('/cached'))
    it('cache with compress', () => checkCaching('/both'))
    it('streamSSE', () => checkStreaming('/events'))
    it('streamText', () => checkStreaming('/text'))
  })

  it('jose with RS256 and a JWKS from another host', async () => {
    await deploy('jose')
    const sign = pair => new SignJWT({ sub: 'anna' }).setProtectedHeader({ alg: 'RS256' }).sign(pair.privateKey)
    assert.equal(await read('/', bearer(await sign(keys))), 'anna')
    const forged = await sign(await generateKeyPair('RS256'))
    assert.equal(await read('/', bearer(forged), 401), 'ERR_JWS_SIGNATURE_VERIFICATION_FAILED')
    assert.equal(received.find(({ url }) => url === '/jwks.json').headers.authorization, undefined)
  })

  describe('aws4fetch', () => {
    before(() => deploy('aws4fetch'))
    for (const way of ['sign', 'fetch', 'cache-api']) it(way, () => checkCaching(`/bucket/${way}`))
  })

  it('React with Suspense', async () => {
    await deploy('react')
    await checkStreaming('/')
  })

  it('marked on 50 kB', async () => {
    await deploy('marked')
    assert.ok(markdown.length >= 50_000)
    assert.equal(await read('/page.md'), marked.parse(markdown))
  })
})
