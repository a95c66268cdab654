// A Flask application: login, forms with a token, absolute redirects, logout.

import { APPS, PYTHON } from './cdn.mjs'

export async function flask ({ stage, place, claim }) {
  const command = port =>
    [PYTHON, '-m', 'flask', '--app', `${APPS}/notes.py`, 'run', '--port', port]
  const { url } = await stage.start('flask', command)
  const { site } = await stage.up(url)
  const tab = await place.chromium.tab()
  const check = (what, page, path, text) => claim(what,
    page.url.startsWith(site + path) && page.text.includes(text), page.seen)

  check('a visitor is sent to the login page of the site', await tab.open(`${site}/`),
    '/login?next=', 'Please sign in')
  check('login leads back to the page that was asked for', await tab.submit({ user: 'ada' }),
    '/notes/', 'Signed in as ada')
  check('a form with a token is accepted', await tab.submit({ note: 'remember' }, '#add'),
    '/notes/', 'remember')
  check('a URL without its last slash leads to the one with it', await tab.open(`${site}/notes`),
    '/notes/', 'remember')
  const other = await place.chromium.tab()
  check('another visitor sees nothing of it', await other.open(`${site}/notes/`),
    '/login?next=', 'Please sign in')
  check('logout leads to the login page', await tab.submit({}, '#leave'),
    '/login?next=', 'Please sign in')
}
