// The manual's recipe for a release of an application, with a tab that stays open across it.

import assert from 'node:assert/strict'
import fs from 'node:fs'
import http from 'node:http'
import path from 'node:path'

import { run } from '../clients/cdn.mjs'
import { PROJECTS } from './projects.mjs'

const TYPES = { '.html': 'text/html', '.js': 'text/javascript', '.css': 'text/css', '.svg': 'image/svg+xml' }
const WAIT = ['--wait', 'effective', '--timeout', '60s']

// Every file of a version has its own hash.
export const describeVersion = version => ({
  ...PROJECTS.vite,
  files: {
    'vite.config.mjs': 'export default { build: { assetsInlineLimit: 0 } }',
    'index.html': '<!doctype html><link rel="icon" href="/logo.svg"><h1></h1><script type="module" src="/main.js"></script>',
    'logo.svg': `<svg xmlns="http://www.w3.org/2000/svg" id="logo-${version}"/>`,
    'paper.svg': `<svg xmlns="http://www.w3.org/2000/svg" id="paper-${version}"/>`,
    'style.css': 'body { background: url(./paper.svg) }',
    'lazy.js': `export default 'lazy ${version}'`,
    'main.js': `import './style.css'
      document.querySelector('h1').textContent = 'version ${version}'
      window.loadLazy = () => import('./lazy.js').then(module => module.default, () => 'failed')`
  }
})

// Has only the files of `application.directory`, like a container. Its `Vary` is that of CORS and compression middleware.
async function startServer (application) {
  const server = http.createServer((request, response) => {
    const file = path.join(application.directory, request.url === '/' ? 'index.html' : request.url)
    if (!fs.existsSync(file)) return response.writeHead(404).end()
    response.writeHead(200, {
      'content-type': TYPES[path.extname(file)],
      'cache-control': request.url.startsWith('/assets/') ? 'max-age=31536000, immutable' : 'max-age=0, s-maxage=3600',
      vary: 'Origin, Accept, Accept-Encoding'
    }).end(fs.readFileSync(file))
  })
  await new Promise(resolve => server.listen(0, '127.0.0.1', resolve))
  return server.unref()
}

// `directories`: the builds of versions 1 to 3.
export async function checkRelease (stage, browser, directories) {
  const application = { directory: directories[0] }
  const server = await startServer(application)
  const { site, folder } = await stage.up(`http://127.0.0.1:${server.address().port}`, ['--regions', 'fra,nrt', '--replicas', '1'])
  const runCommand = async (...words) => {
    const { works, said } = await run([stage.meridian, ...words, '--dir', folder])
    assert(works, said)
  }
  const release = async (version, ...options) => {
    application.directory = directories[version - 1]
    await runCommand('purge', '--all', ...options, ...WAIT)
    await runCommand('seed', '--crawl')
  }
  const openTab = async version => {
    const tab = await browser.tab()
    await tab.load(() => tab.send('Page.navigate', { url: site }))
    assert.equal(await tab.evaluate('document.body.innerText'), `version ${version}`)
    return tab
  }

  await runCommand('seed', '--crawl')
  const first = await openTab(1)
  await release(2, '--except-immutable')
  assert.equal(await first.evaluate('loadLazy()'), 'lazy 1', first.log.troubles.join('\n'))
  console.log('ok   a tab that is open across a release loads its lazy chunk')

  const second = await openTab(2)
  const visitor = await openTab(2)
  const lazy = await visitor.load(async () => assert.equal(await visitor.evaluate('loadLazy()'), 'lazy 2'))
  // The first tab of this version found only what the seed had fetched, and so did the first lazy import.
  const requests = [...second.log.requests, ...lazy.requests]
  for (const name of ['index-.*js', 'index-.*css', 'paper-', 'lazy-']) {
    assert(requests.some(({ url }) => url.match(name)), `no request for ${name}`)
  }
  for (const { url, fields } of requests) assert.match(fields['cache-status'], /; hit/, url)
  console.log(`ok   a new visitor gets the new version as ${requests.length} hits`)

  await release(3)
  assert.equal(await second.evaluate('loadLazy()'), 'failed')
  console.log('ok   after a plain purge --all, the open tab cannot load it')
}
