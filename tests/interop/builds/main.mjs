// Builds each project, follows the hint of `meridian up DIR`, and browses the site. `release` is in release.mjs.

import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import fs from 'node:fs'
import path from 'node:path'

import { temporaryFolder } from '../cache-tests/processes.mjs'
import { Stage } from '../clients/cdn.mjs'
import { Chromium } from '../clients/chromium.mjs'
import { PROJECTS } from './projects.mjs'
import { checkRelease, describeVersion } from './release.mjs'

const [meridian, packages, ...names] = process.argv.slice(2)

// Returns the directory with the result.
function buildProject ({ files, command: [program, ...words], output }) {
  const folder = temporaryFolder()
  for (const [name, text] of Object.entries(files)) {
    fs.mkdirSync(path.dirname(path.join(folder, name)), { recursive: true })
    fs.writeFileSync(path.join(folder, name), text)
  }
  // The bundler of Next.js refuses a link that leads out of the project.
  fs.cpSync(path.join(packages, 'node_modules'), path.join(folder, 'node_modules'), { recursive: true, verbatimSymlinks: true })
  execFileSync(program, words, { cwd: folder, encoding: 'utf8', stdio: 'pipe', env: { ...process.env, NEXT_TELEMETRY_DISABLED: '1' } })
  return path.join(folder, output)
}

// Returns the arguments of `up` that its hint suggests.
async function followHint (stage, directory) {
  const { cdn } = await stage.up(directory)
  await cdn.until('a hint', async () => /--preset spa|error_pages.*\}/.test(cdn.said))
  const { said } = cdn
  await stage.end()
  if (said.includes('--preset spa')) return [directory, '--preset', 'spa']
  const file = path.join(directory, '../site.toml')
  fs.writeFileSync(file, said.match(/(origin|try_files|error_pages) = .*|\[\[rule\]\]/g).join('\n'))
  return [file]
}

async function expectPage (tab, [target, title]) {
  const isShown = `window.isReady && location.pathname === '${target}' && document.querySelector('h1')?.innerText === '${title}'`
  assert(await tab.becomes(isShown), `${target} does not show ${title}\n${tab.log.troubles.join('\n')}`)
}

async function browseSite (tab, site, { pages, hasRouter, missingStatus }) {
  await tab.open(site)
  await expectPage(tab, pages[0])
  for (const page of pages.slice(1)) {
    await tab.evaluate("window.isSameDocument = true; document.querySelector('a').click()")
    await expectPage(tab, page)
    assert.equal(await tab.evaluate("'isSameDocument' in window"), hasRouter)
    const { requests, seen } = await tab.page(() => tab.send('Page.reload'))
    await expectPage(tab, page)
    assert(!requests.some(({ status, url }) => status >= 400 && !url.endsWith('/favicon.ico')), seen)
    console.log(`ok   ${page[0]} by a link, and after a reload`)
  }
  const missing = await tab.open(`${site}/no/page`)
  await expectPage(tab, ['/no/page', '404'])
  assert.equal(missing.requests.find(({ url }) => url.endsWith('/no/page')).status, missingStatus)
  for (const target of ['/assets/old-BxK3_q9Z.js', '/old.js', '/api/me']) {
    assert.equal(await tab.evaluate(`fetch('${target}').then(response => response.status)`), 404, target)
  }
  console.log("ok   the site's own page for an unknown path; 404 for scripts and the API")
}

for (const name of names.length > 0 ? names : [...Object.keys(PROJECTS), 'release']) {
  console.log(name)
  const projects = name === 'release' ? [1, 2, 3].map(describeVersion) : [PROJECTS[name]]
  const directories = projects.map(buildProject)
  const stage = new Stage(meridian)
  const browser = new Chromium([], [], 'chromium-headless-shell')
  try {
    if (name === 'release') {
      await checkRelease(stage, browser, directories)
    } else {
      const { site } = await stage.up(await followHint(stage, directories[0]))
      await browseSite(await browser.tab(), site, PROJECTS[name])
    }
  } finally {
    await browser.end()
    await stage.end()
  }
}
