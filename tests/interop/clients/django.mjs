// A new Django project with its default settings: its administration site has everything to test.

import { PYTHON, run } from './cdn.mjs'
import { Failed, temporaryFolder } from '../cache-tests/processes.mjs'

export async function django ({ stage, place, claim }) {
  const cwd = temporaryFolder()
  const env = {
    DJANGO_SUPERUSER_USERNAME: 'ada',
    DJANGO_SUPERUSER_PASSWORD: 'secret',
    DJANGO_SUPERUSER_EMAIL: 'ada@example.org'
  }
  for (const words of [['-m', 'django', 'startproject', 'project', '.'],
    ['manage.py', 'migrate'], ['manage.py', 'createsuperuser', '--noinput']]) {
    const { works, said } = await run([PYTHON, ...words], { cwd, env })
    if (!works) throw new Failed(said)
  }
  const command = port => [PYTHON, 'manage.py', 'runserver', '--noreload', port]
  const { url } = await stage.start('django', command, { cwd })
  const { site } = await stage.up(url)
  const tab = await place.chromium.tab()
  const check = (what, page, path, text) => {
    const troubles = page.troubles.filter(one => !one.includes('/favicon.ico')) // it has none
    claim(what, page.url.startsWith(site + path) && page.text.includes(text) &&
      troubles.length === 0, `${troubles.join('\n')}\n${page.seen}`)
  }

  check('the administration site asks for a login', await tab.open(`${site}/admin`),
    '/admin/login/?next=', 'Username')
  check('login with its form leads to the site',
    await tab.submit({ username: 'ada', password: 'secret' }), '/admin/', 'Site administration')
  await tab.open(`${site}/admin/auth/group/add/`)
  check('a form adds a group', await tab.submit({ name: 'editors' }, '#group_form'),
    '/admin/auth/group/', 'editors')
  const other = await place.chromium.tab()
  check('another visitor has to log in', await other.open(`${site}/admin/auth/group/`),
    '/admin/login/?next=', 'Username')
  check('logout ends the session', await tab.open(`${site}/admin/logout/`),
    '/admin/logout/', 'Logged out')
  check('afterwards a login is needed again', await tab.open(`${site}/admin/`),
    '/admin/login/?next=', 'Username')
}
