// Processes that a test starts: each is ended by its id, whatever becomes of the test.

import { spawn } from 'node:child_process'
import fs from 'node:fs'
import os from 'node:os'
import path from 'node:path'

import { Failed, TIME_SCALE, waitUntil, within } from '../../scripts/support.mjs'

export { Failed }

const running = new Set()
const folders = new Set()

export class Process {
  // `group`: the program starts others that do not end with it, so they share a process group.
  constructor (name, command, { env = {}, cwd, group = false, echo = false, stdio } = {}) {
    this.name = name
    this.said = ''
    this.group = group
    this.child = spawn(command[0], command.slice(1), {
      env: { ...process.env, ...env },
      cwd,
      detached: group,
      stdio: stdio ?? ['ignore', 'pipe', 'pipe']
    })
    for (const pipe of [this.child.stdout, this.child.stderr]) {
      pipe?.setEncoding('utf8').on('data', text => {
        if (echo) process.stdout.write(text)
        this.said = (this.said + text).slice(-20_000)
      })
    }
    this.ended = new Promise(resolve => {
      const gone = what => {
        running.delete(this)
        resolve(what)
      }
      this.child.on('error', error => gone(error.message))
      this.child.on('exit', (code, signal) => gone(signal ?? code))
    })
    this.silent = new Promise(resolve => {
      this.child.on('error', resolve)
      this.child.on('close', resolve)
    })
    running.add(this)
  }

  get runs () {
    return running.has(this)
  }

  signal (name) {
    try {
      process.kill(this.group ? -this.child.pid : this.child.pid, name)
    } catch (error) {
      if (error.code !== 'ESRCH') throw error
    }
  }

  async end () {
    for (const signal of ['SIGTERM', 'SIGKILL']) {
      if (!this.runs) break
      this.signal(signal)
      await within(10_000, this.ended, `the end of ${this.name}`).catch(() => {})
    }
    if (this.group) this.signal('SIGKILL')
  }

  // Asks until `condition` gives something, as long as the process runs.
  async until (what, condition, patience) {
    let found
    const isSettled = async () => (found = await condition().catch(() => undefined)) || !this.runs
    await waitUntil(`${this.name} is ${what}`, isSettled, patience).catch(error => {
      throw new Failed(`${error.message}\n${this.said}`)
    })
    if (!found) throw new Failed(`${this.name} ended (${await this.ended}):\n${this.said}`)
    return found
  }

  async answers (url) {
    await this.until(`answering at ${url}`, async () => {
      const response = await fetch(url, { signal: AbortSignal.timeout(1000 * TIME_SCALE) })
      await response.arrayBuffer()
      return response.status < 500
    })
  }
}

export function temporaryFolder () {
  const folder = fs.mkdtempSync(path.join(os.tmpdir(), 'meridian-suite-'))
  folders.add(folder)
  return folder
}

// Runs `body` within so many milliseconds, and leaves no process and no folder behind.
export async function bounded (milliseconds, body) {
  for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP']) {
    process.once(signal, () => process.exit(1))
  }
  process.on('exit', () => {
    for (const one of running) one.signal('SIGKILL')
    for (const folder of folders) fs.rmSync(folder, { recursive: true, force: true })
  })
  try {
    process.exitCode = await within(milliseconds, body(), 'the whole run')
  } catch (error) {
    console.error(error instanceof Failed ? `FAILED: ${error.message}` : error)
    process.exitCode = 1
  } finally {
    await Promise.all([...running].map(one => one.end()))
  }
  process.exit()
}
