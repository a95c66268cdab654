// Pages of other sites that load fonts, styles, modules and data from the CDN.

import { node } from './cdn.mjs'

const FONT = '/usr/lib/python3/dist-packages/django/contrib/admin/static/admin/fonts/' +
  'Roboto-Regular-webfont.woff' // any font does

export async function assets ({ stage, place, claim }) {
  const { url, port } = await stage.start('assets', node('assets.mjs', FONT))
  const { site, cluster } = await stage.up(url)

  const loads = async (what, page, from) => {
    const tab = await place.chromium.tab()
    const { troubles } = await tab.open(`${page}/page?assets=${encodeURIComponent(from)}`)
    const found = await tab.evaluate(`(async () => [
      await document.fonts.load('1em shared').then(fonts => fonts.length, String),
      window.part,
      await fetch('${from}/data.json').then(answer => answer.json())
        .then(({ value }) => value, String)
    ].join())()`)
    claim(what, found === '1,imported,fetched', `${found}\n${troubles.join('\n')}`)
  }
  await loads('a page loads all of them from the site', url, `${site}/open`)
  await loads('also when they are allowed to this page alone', url, `${site}/named`)
  await loads('and so does a page of another site', `http://localhost:${port}`, `${site}/named`)
  await loads('a page loads all of them through the front door', url, `${cluster.front}/open`)
}
