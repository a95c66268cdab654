// `meridian console` on its own, with --control.

import fs from 'node:fs'
import path from 'node:path'

import { run } from '../clients/cdn.mjs'
import { Process, temporaryFolder } from '../cache-tests/processes.mjs'
import { listen } from './sites.mjs'

const ADMIN_TOKEN = 'for-edges-0123456789abcdef'
export const readLink = async started => (await started.until('printing its link', async () => /http:\S+\/#[\w-]+/.exec(started.said)))[0]

// The replica is real, but names a mock as the admin listener of its edges.
export async function checkTokens ({ claim, meridian, cluster, headers }) {
  const received = new Set(), file = path.join(temporaryFolder(), 'site.toml')
  const edge = await listen((request, response) => {
    if (request.headers.authorization) received.add(request.headers.authorization)
    response.writeHead(401).end('{}')
  })
  const control = await listen(async (request, response) => {
    const { method, url } = request, body = method === 'GET' ? undefined : Buffer.concat(await request.toArray())
    const real = await fetch(cluster.controls[0].url + url, { method, body, headers: { ...headers, 'content-type': 'application/json' } })
    response.writeHead(real.status).end((await real.text()).replace(/"admin": ?"[^"]+"/g, `"admin":"${edge.url}"`))
  })
  fs.writeFileSync(file, `hosts = ["remote.example"]\norigin = "${edge.url}"`)
  for (const admin of [undefined, ADMIN_TOKEN]) {
    const env = { MERIDIAN_TOKEN: headers.authorization.split(' ')[1], MERIDIAN_ADMIN_TOKEN: admin }
    const checkReceived = who => {
      claim(`${who} sends edges ${admin ? 'only their token' : 'no token'}`, [...received].join() === (admin ? `Bearer ${admin}` : ''), received.size)
      received.clear()
    }
    const { works, said } = await run([meridian, 'site', 'put', 'remote', file, '--control', control.url], { env })
    claim('site put names the variable', works && said.includes('set MERIDIAN_ADMIN_TOKEN'), said)
    checkReceived('site put')
    const started = new Process('console', [meridian, 'console', '--control', control.url], { env })
    const { origin, hash } = new URL(await readLink(started))
    await started.until('querying the edges', async () =>
      (await (await fetch(`${origin}/v1/traffic`, { headers: { authorization: `Bearer ${hash.slice(1)}` } })).json()).unreachable.length > 0)
    await started.end()
    checkReceived('the console')
  }
  for (const server of [edge, control]) server.close()
}
