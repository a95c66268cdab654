// `meridian console` on its own: with --control, and in the folder of `meridian init`.

import fs from 'node:fs'
import path from 'node:path'

import { run } from '../clients/cdn.mjs'
import { freePorts } from '../../scripts/support.mjs'
import { Process, temporaryFolder } from '../cache-tests/processes.mjs'
import { enter } from './cluster.mjs'
import { createUser, listen } from './sites.mjs'

const ADMIN_TOKEN = 'for-edges-0123456789abcdef'
const readLink = async started => (await started.until('printing its link', async () => /http:\S+\/#[\w-]+/.exec(started.said)))[0]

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

// Such a cluster has mTLS, tokens for reads and encrypted secrets.
export async function checkInitFolder ({ chromium, claim, meridian: relative }) {
  const meridian = path.resolve(relative)
  const cwd = temporaryFolder(), [api, admin, http, https] = freePorts(4), processes = []
  const start = line => {
    processes.unshift(new Process(line, [meridian, ...line.split(' ')], { cwd }))
    return processes[0]
  }
  const origin = await listen(({ headers }, response) => response.end(headers['x-key']))
  try {
    const replica = start(`init 127.0.0.1 --region iad --port ${api} --origin-networks 127.0.0.1/32 --run`)
    const token = await replica.until('inviting', async () =>
      JSON.parse((await run([meridian, 'invite', 'edge', '--region', 'iad', '--json', '--dir', 'meridian-control'], { cwd })).said).token)
    fs.writeFileSync(path.join(cwd, 'token'), token)
    start(`join https://127.0.0.1:${api} --token-file token --port ${admin} --listen 127.0.0.1:${http} --https 127.0.0.1:${https} --run`)
    const screen = await enter({ chromium, link: await readLink(start('console')) }, 'sites/shop')
    const { edit, press, sees } = createUser(screen, claim)
    await edit(() => `hosts = ["localhost"]\norigin = "${origin.url}"\n[[rule]]\nrequest_set = ["X-Key: hidden"]`)
    await press('Save to all edges')
    await sees('the console finds the cluster and its tokens', 'In use at 1 of 1 edge')
    await edit(text => `${text}ttl = "1m"`)
    await press('Save to all edges')
    await sees('it saves an edit', 'Revision 2')
    await sees('which the edge uses', 'In use at 1 of 1 edge')
    claim('with the encrypted secret', await (await fetch(`http://localhost:${http}/`)).text() === 'hidden')
  } finally {
    for (const one of processes) await one.end()
    origin.close()
  }
}
