// A site like WordPress: cached for anonymous visitors, never shared between people it knows.

import path from 'node:path'

import { APPS, node } from './cdn.mjs'

export async function blog ({ stage, place, claim }) {
  const { url } = await stage.start('blog', node('blog.mjs'))
  const { site } = await stage.up(url)
  await visit(site, place, claim)
}

// Its pages say nothing of caching and cookies: rules of the site do.
export async function plainBlog ({ stage, place, claim }) {
  const { url } = await stage.start('blog', node('blog.mjs', 'plain'))
  const cluster = await stage.up(url)
  await stage.configure(cluster, path.join(APPS, 'blog.toml'), async () => {
    const { headers } = await fetch(`${cluster.site}/`)
    return headers.get('cache-status').includes('ttl=') // before, nothing is stored
  })
  await visit(cluster.site, place, claim)
}

async function visit (site, place, claim) {
  const [ada, bob, reader] = await Promise.all([1, 2, 3].map(() => place.chromium.tab()))
  const has = (page, ...texts) => texts.every(text => page.text.includes(text))
  const status = page => page.requests.at(-1)?.fields['cache-status'] ?? ''
  const here = page => page.url.startsWith(`${site}/`)

  await reader.open(`${site}/`)
  const page = await bob.open(`${site}/`)
  claim('a page for anonymous visitors comes from the store',
    has(page, 'Welcome', 'Hello world') && /; hit/.test(status(page)),
    `${status(page)}\n${page.seen}`)
  await ada.open(`${site}/wp-login.php`)
  const known = await ada.submit({ log: 'ada' })
  claim('login leads to the site, which greets the author', here(known) && has(known, 'Howdy, ada'),
    known.seen)
  const others = await bob.open(`${site}/`)
  claim('others do not get her page', has(others, 'Welcome') && !has(others, 'ada'), others.seen)

  const preview = await ada.open(`${site}/draft?preview=true`)
  const hidden = await bob.open(`${site}/draft?preview=true`)
  claim('only the author sees the preview of a draft', has(preview, 'A secret draft') &&
    has(hidden, 'Not found') && !has(hidden, 'secret'), `${preview.seen}\n${hidden.seen}`)

  await reader.open(`${site}/hello`)
  await bob.open(`${site}/hello`)
  const own = await bob.submit({ author: 'bob', text: 'First' }, '#comment')
  const unseen = await reader.open(`${site}/hello`)
  claim('a new comment is seen by its author alone',
    here(own) && has(own, 'bob: First (not approved)') && !has(unseen, 'First'),
    `${own.seen}\n${unseen.seen}`)
  await ada.open(`${site}/hello`)
  const approved = await ada.submit({}, '#approve')
  const seen = await reader.open(`${site}/hello`)
  claim('once it is approved, everybody sees it at once',
    here(approved) && has(seen, 'bob: First') && !has(seen, 'not approved'),
    `${approved.seen}\n${status(seen)}\n${seen.seen}`)
}
