// Two clusters that differ from the default of `up`: both have two edges in Frankfurt and one other region, and an origin of the test.

import fs from 'node:fs'
import http from 'node:http'
import path from 'node:path'

import { freePorts } from '../../scripts/support.mjs'
import { Process, temporaryFolder } from '../cache-tests/processes.mjs'
import { Stage, run } from '../clients/cdn.mjs'
import { readLink } from './remote.mjs'
import { listen } from './sites.mjs'

export const KEPT = Array.from({ length: 7 }, (_, index) => `/kept/${index}`)
export const PRIVATE = Array.from({ length: 7 }, (_, index) => `/private/${index}`)

// The home page links to pages that may be cached, and to as many that may not.
function respond ({ url, headers }, response) {
  if (url === '/key') return response.end(headers['x-key'])
  const links = url === '/' ? [...KEPT, ...PRIVATE].map(page => `<a href="${page}">${page}</a>`) : ['<a href="/">Home</a>']
  response.writeHead(200, { 'content-type': 'text/html', 'cache-control': PRIVATE.includes(url) ? 'no-store' : 'max-age=600', ...url === '/varies' && { vary: '*' } })
  response.end(links.join(''))
}

const request = (url, host) => new Promise((resolve, reject) => {
  http.get(url, { headers: { accept: 'text/html', ...host && { host } } }, async response => resolve((await response.toArray()).join(''))).on('error', reject)
})

// Runs a command for the cluster in `folder`, and gives its output.
const bindCommand = (meridian, folder) => async (...words) => {
  const { works, said } = await run([meridian, ...words, '--dir', folder])
  if (!works) throw new Error(said)
  return said
}

async function startUp (meridian, origin, started) {
  const stage = new Stage(meridian)
  started.unshift(stage)
  const { cdn, folder, cluster } = await stage.up(origin.url, ['--regions', 'fra,nrt', '--edges', '2', '--replicas', '1'])
  // The host of the front door, which is part of the cache key.
  const visit = page => Promise.all(cluster.edges.map(({ url }) => request(url + page, new URL(cluster.site).host)))
  return { link: await readLink(cdn), command: bindCommand(meridian, folder), visit, edges: cluster.edges.length }
}

// Such a cluster has mTLS, tokens for reads and encrypted secrets, but no default site and no front door.
async function startInit (meridian, origin, started) {
  const cwd = temporaryFolder(), [api] = freePorts(1), urls = []
  const start = line => {
    started.unshift(new Process(line, [meridian, ...line.split(' ')], { cwd }))
    return started[0]
  }
  const command = bindCommand(meridian, path.join(cwd, 'meridian-control'))
  const replica = start(`init 127.0.0.1 --region fra --port ${api} --origin-networks 127.0.0.1/32 --run`)
  for (const [index, region] of ['fra', 'fra', 'nrt'].entries()) {
    const [admin, http, https] = freePorts(3)
    const token = await replica.until('inviting', async () => JSON.parse(await command('invite', 'edge', '--region', region, '--json')).token)
    fs.writeFileSync(path.join(cwd, `token-${index}`), token)
    start(`join https://127.0.0.1:${api} --token-file token-${index} --dir edge-${index} --port ${admin} --listen 127.0.0.1:${http} --https 127.0.0.1:${https} --run`)
    urls.push(`http://127.0.0.1:${http}`)
  }
  await replica.until('hearing all edges', async () => JSON.parse(await command('node', 'list', '--json')).nodes.filter(({ state }) => state === 'healthy').length === urls.length)
  const visit = page => Promise.all(urls.map(url => request(url + page, 'shop.example')))
  return { link: await readLink(start('console')), command, visit, edges: urls.length }
}

// Starts a cluster, and gives what its checks need, with `end`.
const withOrigin = start => async meridian => {
  const requested = new Set(), started = []
  const origin = await listen((request, response) => {
    requested.add(request.url)
    respond(request, response)
  })
  const place = await start(path.resolve(meridian), origin, started)
  const end = async () => {
    await Promise.all(started.map(one => one.end()))
    origin.close()
  }
  return { ...place, base: new URL(place.link).origin, origin, requested, end }
}

export const startTwoEdges = withOrigin(startUp)
export const startFromInit = withOrigin(startInit)
