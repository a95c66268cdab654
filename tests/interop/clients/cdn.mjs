// What a check starts: a local CDN, applications behind it, and programs that use it.

import fs from 'node:fs'
import path from 'node:path'

import { freePorts, within } from '../../scripts/support.mjs'
import { Failed, Process, temporaryFolder } from '../cache-tests/processes.mjs'

export const APPS = path.join(import.meta.dirname, 'apps')

// Debian's Python, which has Debian's packages: another one may come first in the path.
export const PYTHON = fs.existsSync('/usr/bin/python3') ? '/usr/bin/python3' : 'python3'

const STARTS = 60_000 // milliseconds until a cluster is ready; `up` itself gives up earlier, and says why

export class Stage {
  #started = []

  // `machine`: where the clients are, if not here.
  constructor (meridian, machine) {
    this.meridian = meridian
    this.machine = machine
  }

  // `meridian up`, once every node answers. `origin`: a folder or URL, or nothing for the sample site. It has a
  // home folder of its own, with the authority that its certificates come from.
  async up (origin, size = ['--regions', 'fra', '--replicas', '1']) {
    const options = this.machine ? ['--listen', this.machine.here] : []
    const home = temporaryFolder()
    const folder = path.join(home, 'cdn')
    const cdn = this.#process('meridian up', [this.meridian, 'up', ...[origin ?? []].flat(), ...size,
      '--port', '0', '--dir', folder, ...options], { env: { HOME: home, XDG_DATA_HOME: '' } })
    const cluster = await cdn.until('ready', async () =>
      JSON.parse(fs.readFileSync(path.join(folder, 'cluster.json'), 'utf8')), STARTS)
    const authority = path.join(home, '.local/share/meridian/ca/ca.pem')
    return { cdn, folder, cluster, authority, site: cluster.site ?? cluster.edges[0].url }
  }

  // Replaces the site of a cluster, and waits until `applied` gives true.
  async configure ({ cdn, folder }, file, applied) {
    const command = [this.meridian, 'config', 'put', 'site/default', `@${file}`, '--dir', folder]
    const { works, said } = await run(command)
    if (!works) throw new Failed(said)
    await cdn.until('configured', applied)
  }

  // An application on a free port, once it answers: `command` makes its command line.
  async start (name, command, options) {
    const [port] = freePorts(1)
    const url = `http://127.0.0.1:${port}`
    await this.#process(name, command(port).map(String), options).answers(url)
    return { port, url }
  }

  // Runs a client to its end.
  run = (command, options) => run([...this.machine?.prefix ?? [], ...command], options)

  #process (name, command, options) {
    const process = new Process(name, command, options)
    this.#started.push(process)
    return process
  }

  // Ends all of it, the newest first.
  async end () {
    while (this.#started.length > 0) await this.#started.pop().end()
  }
}

export const node = (file, ...rest) => port =>
  [process.execPath, path.join(APPS, file), port, ...rest]

// Runs a program to its end.
export async function run (command, options) {
  const process = new Process(command[0], command, options)
  const code = await within(60_000, process.ended, command.join(' '))
  await within(60_000, process.silent, command.join(' ')) // its last words may come after its end
  return { works: code === 0, said: process.said }
}
