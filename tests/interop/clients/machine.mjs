// Another machine on the network: a network namespace with one link to this one.

import { spawnSync } from 'node:child_process'

import { waitUntil } from '../../scripts/support.mjs'
import { Failed } from '../cache-tests/processes.mjs'

export class Machine {
  #name = `meridian-${process.pid}`

  constructor () {
    const network = `10.254.${process.pid % 256}`
    this.here = `${network}.1` // this machine's address, as that one knows it
    this.prefix = ['ip', 'netns', 'exec', this.#name] // of commands that run there
    process.on('exit', () => spawnSync('ip', ['netns', 'delete', this.#name]))
    for (const command of [
      `netns add ${this.#name}`,
      `link add ${this.#name} type veth peer name eth0 netns ${this.#name}`,
      // An IPv6 address would appear seconds later, and Chromium cancels its requests when the network changes.
      `link set ${this.#name} addrgenmode none`,
      `-netns ${this.#name} link set eth0 addrgenmode none`,
      `address add ${this.here}/24 dev ${this.#name}`,
      `link set ${this.#name} up`,
      `-netns ${this.#name} address add ${network}.2/24 dev eth0`,
      `-netns ${this.#name} link set eth0 up`,
      `-netns ${this.#name} link set lo up`
    ]) {
      const { status, stderr } = spawnSync('ip', command.split(' '), { encoding: 'utf8' })
      if (status !== 0) throw new Failed(`ip ${command}: ${stderr}`)
    }
    // The kernel reports the link as running up to a second later, which is such a change too.
    const isUp = (...words) => spawnSync('ip', words, { encoding: 'utf8' }).stdout.includes('state UP')
    this.ready = waitUntil(`the link ${this.#name} is up`, () =>
      isUp('link', 'show', this.#name) && isUp('-netns', this.#name, 'link', 'show', 'eth0'))
  }

  // Whether namespaces may be made here.
  static possible () {
    const name = `meridian-${process.pid}-probe`
    const { status } = spawnSync('ip', ['netns', 'add', name])
    if (status === 0) spawnSync('ip', ['netns', 'delete', name])
    return status === 0
  }
}
