// Routers from npm, as they are, in the function of a site: bundled as their documentation says.

import { spawnSync } from 'node:child_process'
import fs from 'node:fs'
import path from 'node:path'

import { APPS } from './cdn.mjs'
import { Failed, temporaryFolder } from '../cache-tests/processes.mjs'

const BASIC = { authorization: `Basic ${btoa('admin:hunter2')}` }
const JSON_BODY = { method: 'POST', headers: { 'content-type': 'application/json' }, body: '{"a":1}' }
const ORIGIN = { headers: { origin: 'https://shop.example' } }

// What is asked, and the status and text of the answer.
const EITHER = [
  ['/api/items/7?sort=up', ORIGIN, 200, /"id":"?7"?,"sort":"up"/],
  ['/api/items', JSON_BODY, 201, '{"made":{"a":1}}'],
  ['/origin/a.txt', {}, 200, 'from the origin\n'],
  ['/teapot', {}, 418, /short and stout/],
  ['/broken', {}, 500, /on purpose/],
  ['/nowhere', {}, 404, /not/i]
]
const ROUTERS = {
  hono: [
    ['/', {}, 200, '<h1>Shop</h1>'],
    ['/form', { method: 'POST', body: form() }, 200, 'ann 3'],
    ['/admin/panel', {}, 401, 'Unauthorized'],
    ['/admin/panel', { headers: BASIC }, 200, 'welcome'],
    ['/visits', { headers: { cookie: 'visits=2' } }, 200, /^3 /],
    ['/token', {}, 200, '{"sub":"ann"}'],
    ['/stream', {}, 200, 'one two three'],
    ['/etag', {}, 200, 'same'],
    ...EITHER
  ],
  itty: [['/files/a/b', {}, 200, '"a/b"'], ...EITHER]
}

function form () {
  const form = new FormData()
  form.append('name', 'ann')
  form.append('file', new Blob(['abc']), 'a.txt')
  return form
}

export async function routers ({ stage, claim, packages }) {
  const folder = temporaryFolder()
  const origin = path.join(folder, 'origin')
  fs.mkdirSync(origin)
  fs.writeFileSync(path.join(origin, 'a.txt'), 'from the origin\n')
  for (const [name, rows] of Object.entries(ROUTERS)) {
    const bundle = path.join(folder, `${name}.js`)
    const made = spawnSync(path.join(packages, '.bin/esbuild'),
      [path.join(APPS, `${name}.mjs`), '--bundle', '--format=esm', `--outfile=${bundle}`],
      { env: { ...process.env, NODE_PATH: packages }, encoding: 'utf8' })
    if (made.status !== 0) throw new Failed(`esbuild: ${made.stderr}`)
    const size = ['--regions', 'fra', '--replicas', '1']
    const { site } = await stage.up(origin, [...size, '--function', bundle])
    for (const [target, options, status, text] of rows) {
      const response = await fetch(site + target, options)
      const body = await response.text()
      const fits = typeof text === 'string' ? body === text : text.test(body)
      claim(`${name}: ${options.method ?? 'GET'} ${target}`, response.status === status && fits,
        `${response.status}, not ${status}\n${body}`)
    }
    const allowed = await fetch(`${site}/api/items/7`, ORIGIN)
    claim(`${name}: other sites may ask`,
      allowed.headers.get('access-control-allow-origin') === ORIGIN.headers.origin, [...allowed.headers].join('\n'))
  }
}
