// `apt-get update` while the index of a repository changes. As at most mirrors, its web server
// states no lifetimes.

import fs from 'node:fs'
import path from 'node:path'

import { PYTHON, run } from './cdn.mjs'
import { Failed, temporaryFolder } from '../cache-tests/processes.mjs'

const DAY = 24 * 3600 // seconds

export async function packages ({ stage, claim }) {
  const folder = temporaryFolder()
  const repository = path.join(folder, 'repository')
  await publish(repository, 1, { index: 10 * DAY, release: 6 })
  const command = port => [PYTHON, '-m', 'http.server', port, '--bind', '127.0.0.1',
    '--directory', repository]
  const { url } = await stage.start('python -m http.server', command)
  const { site } = await stage.up(url)

  const direct = apt(path.join(folder, 'direct'), url, run)
  const early = apt(path.join(folder, 'early'), site, stage.run)
  const same = await early.update()
  claim('apt reads the index', same.works && await early.version() === '1', same.said)

  for (const version of [2, 3]) {
    const age = 8 - 2 * version // web servers compare whole seconds
    await publish(repository, version, { index: age, release: age })
    if (!(await direct.update()).works) throw new Failed('the repository itself is broken')
    const changed = await early.update()
    const read = await early.version()
    claim(`after change ${version - 1} it reads the new index, not a mixed one`,
      changed.works && read === String(version), `${read}\n${changed.said}`)
  }
  const late = apt(path.join(folder, 'late'), site, stage.run)
  const fresh = await late.update()
  claim('a new client reads the same', fresh.works && await late.version() === '3', fresh.said)
}

// Replaces the index in one step; its files are as many seconds old as `ages` says.
async function publish (repository, version, ages) {
  const dists = path.join(repository, 'dists')
  const next = path.join(repository, `release-${version}`)
  fs.mkdirSync(path.join(next, 'stable/main/binary-amd64'), { recursive: true })
  const write = (name, text, age) => {
    const time = Date.now() / 1000 - age
    fs.writeFileSync(path.join(next, 'stable', name), text)
    fs.utimesSync(path.join(next, 'stable', name), time, time)
  }
  const size = 1000 + version // an index that differs in its length as well
  write('main/binary-amd64/Packages', `Package: tool\nVersion: ${version}\nArchitecture: amd64\n` +
    `Maintainer: Ada <ada@example.org>\nFilename: pool/tool_${version}_amd64.deb\nSize: ${size}\n` +
    `SHA256: ${String(version).repeat(64)}\nDescription: ${'x'.repeat(version)}\n`, ages.index)
  const fields = { Suite: 'stable', Codename: 'stable', Architectures: 'amd64', Components: 'main' }
  const options = Object.entries(fields).flatMap(([name, value]) =>
    ['-o', `APT::FTPArchive::Release::${name}=${value}`])
  const command = ['apt-ftparchive', ...options, 'release', path.join(next, 'stable')]
  const { works, said } = await run(command)
  if (!works) throw new Failed(said)
  write('Release', said, ages.release)
  fs.rmSync(`${dists}~`, { force: true })
  fs.symlinkSync(path.basename(next), `${dists}~`)
  fs.renameSync(`${dists}~`, dists)
}

// apt with folders of its own: it reads and changes nothing of this machine's.
function apt (folder, url, run) {
  for (const part of ['state/lists/partial', 'cache/archives/partial', 'etc/apt.conf.d',
    'etc/preferences.d', 'etc/sources.list.d', 'etc/trusted.gpg.d']) {
    fs.mkdirSync(path.join(folder, part), { recursive: true })
  }
  fs.writeFileSync(path.join(folder, 'state/status'), '')
  fs.writeFileSync(path.join(folder, 'etc/sources.list'), `deb [trusted=yes] ${url} stable main\n`)
  const config = path.join(folder, 'apt.conf')
  fs.writeFileSync(config, `
Dir::State "${folder}/state"; Dir::State::status "${folder}/state/status";
Dir::Cache "${folder}/cache"; Dir::Etc "${folder}/etc"; Dir::Log "${folder}";
APT::Architecture "amd64"; APT::Architectures "amd64"; APT::Sandbox::User "root";
Acquire::http::Proxy "DIRECT"; Acquire::Languages "none"; Acquire::Retries "0";
APT::Update::Error-Mode "any";
`)
  const env = { APT_CONFIG: config, LC_ALL: 'C' }
  return {
    update: () => run(['apt-get', 'update'], { env }),
    version: async () => {
      const { said } = await run(['apt-cache', 'show', 'tool'], { env })
      return /^Version: (.*)$/m.exec(said)?.[1]
    }
  }
}
