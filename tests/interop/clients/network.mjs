// What `--listen` opens to other machines: the site, and nothing else of the cluster.

import { generatedSite } from './site.mjs'
import { temporaryFolder } from '../cache-tests/processes.mjs'

export async function onlyTheSite ({ stage, claim }) {
  const { site, cluster } = await stage.up(generatedSite(temporaryFolder()))
  const ask = port => stage.run(['curl', '--silent', '--show-error', '--max-time', '10',
    '--output', '/dev/null', `http://${stage.machine.here}:${port}/`])
  const { works, said } = await ask(new URL(site).port)
  claim('another machine reaches the site', works, said)

  const urls = JSON.stringify(cluster).match(/http:\/\/127\.0\.0\.1:\d+/g)
  const answers = await Promise.all(urls.map(url => ask(new URL(url).port)))
  const open = urls.filter((url, index) => answers[index].works)
  claim(`it reaches none of the ${urls.length} other addresses`, urls.length > 5 && open.length === 0,
    open.join('\n'))
}
