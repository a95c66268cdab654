// HTTP/3 of an edge as others speak it: aioquic, ngtcp2's client, and Chromium.

import { createHash } from 'node:crypto'
import fs from 'node:fs'
import path from 'node:path'
import tls from 'node:tls'

import { temporaryFolder } from '../cache-tests/processes.mjs'
import { Chromium } from './chromium.mjs'
import { generatedSite } from './site.mjs'

const LARGE = 9_000_001 // bytes

// A cluster whose site has a large file, and the port at which its edge speaks HTTP/3.
async function begin (stage) {
  const site = generatedSite(temporaryFolder())
  const body = Buffer.alloc(LARGE)
  for (let at = 0; at + 4 <= LARGE; at += 4) body.writeUInt32LE(at, at)
  fs.writeFileSync(path.join(site, 'large.bin'), body)
  const { cluster, authority } = await stage.up(site)
  const [edge] = cluster.edges
  const metric = async name => {
    const text = await (await fetch(`${edge.admin}/metrics`)).text()
    return Number(text.split('\n').find(line => line.startsWith(`${name} `))?.split(' ')[1])
  }
  return { body, authority, port: Number(new URL(edge.https).port), metric }
}

export async function aioquic ({ stage, claim, python }) {
  const { body, authority, port, metric } = await begin(stage)
  const script = path.join(import.meta.dirname, 'http3.py')
  const command = [python, script, port, authority, '/index.html', '/large.bin'].map(String)
  const { works, said } = await stage.run(command)
  claim('the client comes to its end', works, said)
  if (!works) return
  const seen = JSON.parse(said)
  claim('a page: 200', seen.page.status === 200 && seen.page.length > 0, said)
  claim(`a body of ${LARGE} bytes arrives whole`, seen.large.status === 200 &&
    seen.large.sha256 === createHash('sha256').update(body).digest('hex'), said)
  claim(`a client that moves ${seen.moved.length} times gets every answer`,
    seen.moved.length > 0 && seen.moved.every(status => status === 200), said)
  claim('no ticket allows early data', seen.offered.length > 0 && seen.offered.every(size => !size), said)
  claim('a client that sends early data all the same: it is refused, and the request answered afterwards',
    seen.resumed && !seen.early && seen.returned.status === 200, said)
  const connections = await metric('edge_http3_handshakes_total{result="open"}')
  claim('all that took two connections', connections === 2, `${connections}`)
}

export async function ngtcp2 ({ stage, claim }) {
  const { body, port, metric } = await begin(stage)
  const folder = temporaryFolder()
  const { works, said } = await stage.run(['gtlsclient', '--quiet', '--exit-on-all-streams-close',
    '--no-quic-dump', '--no-http-dump', '--change-local-addr=1ms', `--download=${folder}`,
    '--sni=localhost', '127.0.0.1', `${port}`, `https://localhost:${port}/large.bin`])
  const file = path.join(folder, 'large.bin')
  const whole = fs.existsSync(file) && body.equals(fs.readFileSync(file))
  claim(`a body of ${LARGE} bytes arrives whole while the client moves`, works && whole, said)
  const connections = await metric('edge_http3_handshakes_total{result="open"}')
  claim('over one connection', connections === 1, `${connections}`)
}

export async function browser ({ stage, claim }) {
  const { port } = await begin(stage)
  const chromium = new Chromium([], ['--enable-quic', `--origin-to-force-quic-on=localhost:${port}`,
    '--host-resolver-rules=MAP localhost 127.0.0.1', // it would ask ::1 alone
    `--ignore-certificate-errors-spki-list=${await publicKey(port)}`])
  try {
    const tab = await chromium.tab()
    const { text, troubles } = await tab.open(`https://localhost:${port}/`)
    const protocols = await tab.evaluate('performance.getEntries().map(one => one.nextHopProtocol)' +
      '.filter(protocol => protocol).join()')
    const all = protocols.split(',')
    claim(`Chromium loads a page and its ${all.length - 1} parts over HTTP/3`,
      text.includes('text') && all.length > 10 && all.every(protocol => protocol === 'h3'),
      `${protocols}\n${troubles.join('\n')}`)
  } finally {
    await chromium.end()
  }
}

// The hash of the public key that the edge shows for localhost.
async function publicKey (port) {
  const options = { host: '127.0.0.1', port, servername: 'localhost', rejectUnauthorized: false }
  const socket = tls.connect(options)
  await new Promise((resolve, reject) => socket.on('secureConnect', resolve).on('error', reject))
  const key = socket.getPeerX509Certificate().publicKey.export({ type: 'spki', format: 'der' })
  socket.destroy()
  return createHash('sha256').update(key).digest('base64')
}
