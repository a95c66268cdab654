// What stands between the suite's client and its origin, and that origin.

import { execFileSync } from 'node:child_process'
import fs from 'node:fs'
import path from 'node:path'

import { PATIENCE, TIME_SCALE, freePorts } from '../../scripts/support.mjs'
import { Failed, Process, temporaryFolder } from './processes.mjs'

// The package's own server, on a free port.
export async function suiteOrigin (folder, options) {
  const home = path.join(folder, 'node_modules/http-cache-tests')
  const env = {
    npm_config_protocol: 'http',
    npm_config_port: '0',
    npm_config_pidfile: path.join(temporaryFolder(), 'pid')
  }
  const command = [process.execPath, '--no-warnings', 'server/server.mjs']
  const server = new Process('origin', command, { ...options, env, cwd: home })
  const port = await server.until('listening', async () =>
    server.said.match(/Listening on http:\/\/.*:(\d+)\//)?.[1])
  return { process: server, port }
}

// A certificate for 127.0.0.1 that signs itself: `edge.pem` with `edge.key`.
function certificate (folder) {
  const [chain, key] = ['edge.pem', 'edge.key'].map(name => path.join(folder, name))
  execFileSync('openssl', ['req', '-x509', '-newkey', 'ec', '-pkeyopt', 'ec_paramgen_curve:P-256',
    '-nodes', '-days', '2', '-subj', '/CN=edge', '-addext', 'subjectAltName=IP:127.0.0.1',
    '-keyout', key, '-out', chain], { stdio: 'pipe', timeout: PATIENCE * TIME_SCALE })
  fs.chmodSync(key, 0o600)
  return chain
}

// A function that changes nothing. It passes ranges and conditions on, as the suite wants to see them at its origin.
// Over HTTP/2 all requests come to one core, where a function may by default use half of the time: its limits are
// not what is tested.
function passing (folder) {
  fs.writeFileSync(path.join(folder, 'pass.js'), 'export default { fetch: request => fetch(request) }\n')
  return `[site.function]
file = "pass.js"
sees_ranges = true
[functions]
share = 1.0
turn = "1s"
cpu = "1m"
start = "1m"
max_waiting = 10000`
}

// An edge of one profile in front of that origin. `https`: clients reach it over TLS. `hasFunction`: requests pass one.
export async function meridian (program, profile, origin, https = false, hasFunction = false) {
  const folder = temporaryFolder()
  const [listen, admin, tls] = freePorts(3)
  const chain = https ? certificate(folder) : undefined
  const config = path.join(folder, 'edge.toml')
  fs.writeFileSync(config, `\
name = "edge-1"
region = "fra"
listen = "127.0.0.1:${listen}"
admin = "127.0.0.1:${admin}"
[peers]
origin-1 = "127.0.0.1:${origin}"
[[origin]]
name = "origin-1"
[origin.breaker]
enabled = false # some tests cut connections: if these fall together, all others would be refused
[[site]]
name = "suite"
default = true
profile = "${profile}"
origins = ["origin-1"]
${hasFunction ? passing(folder) : ''}
${https ? `[tls]\nlisten = "127.0.0.1:${tls}"\n[[certificate]]\nchain = "edge.pem"\nkey = "edge.key"` : ''}
`)
  const edge = new Process(`edge (${profile})`, [program, 'edge', '--config', config])
  await edge.answers(`http://127.0.0.1:${admin}/readyz`)
  return {
    process: edge,
    base: https ? `https://127.0.0.1:${tls}` : `http://127.0.0.1:${listen}`,
    // What makes Node.js trust its certificate.
    trusted: https ? { NODE_EXTRA_CA_CERTS: chain } : {},
    // Every request of the client, and no other, came to this edge, over that protocol: the edge
    // has counted them. HTTP/1.1 takes a connection for each of a hundred tests at once, HTTP/2
    // one for all.
    carried: async (protocol, requests) => {
      const text = await (await fetch(`http://127.0.0.1:${admin}/metrics`)).text()
      const total = name => [...text.matchAll(new RegExp(`^${name}(?:{.*})? (\\d+)$`, 'gm'))]
        .reduce((sum, [, value]) => sum + Number(value), 0)
      const counted = total('edge_requests_total')
      const connections = total('edge_connections_accepted_total')
      const few = connections <= Math.ceil(requests / 100)
      if (counted !== requests || (requests > 100 && few !== (protocol === 'h2'))) {
        throw new Failed(`over ${protocol}, ${requests} requests: the edge counted ${counted} ` +
          `on ${connections} connections`)
      }
    }
  }
}
