// Two releases of Vue through `meridian publish`: Chromium and the zstd program get the second as a delta (RFC 9842).

import { execFileSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import fs from 'node:fs'
import path from 'node:path'

import { Failed, temporaryFolder } from '../cache-tests/processes.mjs'
import { run } from './cdn.mjs'

// These characters have a meaning in URL patterns.
const NAME = 'vue(a)+b:c.js'
const PAGE = `<!doctype html><link rel=icon href="data:,"><script src="/js/${NAME}"></script>
<body><script>document.body.append(Vue.version)</script>`

export async function deltas ({ stage, place, claim, packages }) {
  const [before, after] = ['vue-old', 'vue-new'].map(name => path.join(packages, name, 'dist/vue.global.prod.js'))
  const files = temporaryFolder()
  fs.mkdirSync(path.join(files, 'js'))
  fs.writeFileSync(path.join(files, 'index.html'), PAGE)
  const { folder, site } = await stage.up(files)
  const publish = async bundle => {
    fs.copyFileSync(bundle, path.join(files, 'js', NAME))
    const { works, said } = await run([stage.meridian, 'publish', files, '--integrity', '--dir', folder])
    if (!works) throw new Failed(said)
    return said
  }
  const visit = async (tab, query) => {
    const { requests, troubles } = await tab.load(() => tab.send('Page.navigate', { url: `${site}/?${query}` }))
    const { url, fields } = requests.find(one => one.url.endsWith('.js'))
    return { url, fields, troubles, version: await tab.evaluate('document.body.innerText') }
  }

  await publish(before)
  const tab = await place.chromium.tab()
  const first = await visit(tab, 'first')
  const printed = await publish(after)
  const second = await visit(tab, 'second')
  const size = Number(second.fields['content-length'])
  claim(`the first returning browser runs the second release from a delta of ${size} bytes`,
    second.fields['content-encoding'] === 'dcz' && size < 3000 && second.troubles.length === 0 &&
    first.version === '3.5.12' && second.version === '3.5.13', JSON.stringify([first, second]))
  const fresh = await visit(await place.chromium.tab(), 'fresh')
  const full = fresh.fields['content-length']
  claim(`a new browser gets ${full} bytes of Brotli`,
    fresh.fields['content-encoding'] === 'br' && fresh.version === '3.5.13', JSON.stringify(fresh))
  claim('publish prints both sizes', printed.includes(`${size} bytes instead of ${full}`), printed)

  const hash = createHash('sha256').update(fs.readFileSync(before)).digest('base64')
  const delta = execFileSync('curl', ['-sSf', '-H', 'Accept-Encoding: dcz', '-H', `Available-Dictionary: :${hash}:`, second.url])
  const decoded = execFileSync('zstd', ['-dc', '-D', before], { input: delta })
  claim('zstd decodes the delta', delta.length === size && decoded.equals(fs.readFileSync(after)), `${delta.length} bytes`)
}
