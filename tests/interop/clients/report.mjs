// Claims with their verdicts: what a check prints.

export class Report {
  lines = []
  broken = 0

  claim = (what, holds, otherwise) => {
    this.lines.push(`    ${holds ? 'ok    ' : 'BROKEN'} ${what}`)
    if (holds) return
    this.broken++
    this.lines.push(...String(otherwise).split('\n').map(line => `           ${line}`))
  }
}
