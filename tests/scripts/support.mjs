// Waits and ports for the JavaScript suites. Deadlines are scaled here, and only end a hung suite.

import { execFileSync } from 'node:child_process'
import { setTimeout as sleep } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'

export const TIME_SCALE = Number(process.env.MERIDIAN_TEST_TIME_SCALE || 1)
export const PATIENCE = 20_000 // milliseconds

// A failure whose message is enough, without a stack.
export class Failed extends Error {}

// Returns the first truthy result of `condition`. An exception counts as a falsy one.
export async function waitUntil (what, condition, milliseconds = PATIENCE) {
  const deadline = performance.now() + milliseconds * TIME_SCALE
  for (;;) {
    const isLast = performance.now() >= deadline
    let detail = ''
    try {
      const result = await condition()
      if (result) return result
    } catch (error) {
      detail = `: ${error.message}`
    }
    if (isLast) throw createTimeout(milliseconds, what + detail)
    await sleep(50)
  }
}

// For claims, after which a suite goes on: prints a timeout and returns false.
export async function becomesTrue (what, condition, milliseconds) {
  try {
    await waitUntil(what, condition, milliseconds)
    return true
  } catch (error) {
    console.log(error.message)
    return false
  }
}

// Returns the result of `promise`, unless the deadline comes first.
export function within (milliseconds, promise, what) {
  let timer
  const timeout = new Promise((resolve, reject) => {
    timer = setTimeout(() => reject(createTimeout(milliseconds, what)), milliseconds * TIME_SCALE)
  })
  return Promise.race([promise, timeout]).finally(() => clearTimeout(timer))
}

function createTimeout (milliseconds, what) {
  return new Failed(`timed out after ${milliseconds * TIME_SCALE / 1000} s waiting for: ${what}`)
}

// Returns ports that no other suite gets. All languages use the counter of support.sh.
export function freePorts (count) {
  const command = ['-c', 'source "$0" && free_port', fileURLToPath(new URL('support.sh', import.meta.url))]
  const options = { stdio: ['ignore', 'pipe', 'inherit'] } // with a socket as its input, bash reads .bashrc
  return Array.from({ length: count }, () => Number(execFileSync('bash', command, options)))
}
