// A registry for container images: what `docker push` and `docker pull` send, and skopeo itself.

import crypto from 'node:crypto'
import fs from 'node:fs'
import path from 'node:path'
import zlib from 'node:zlib'

import { temporaryFolder } from '../cache-tests/processes.mjs'

const MANIFEST = 'application/vnd.oci.image.manifest.v1+json'
const CONFIG = 'application/vnd.oci.image.config.v1+json'
const LAYER = 'application/vnd.oci.image.layer.v1.tar'
const digest = bytes => `sha256:${crypto.createHash('sha256').update(bytes).digest('hex')}`

export async function registry ({ stage, claim }) {
  const folder = temporaryFolder()
  const config = path.join(folder, 'config.yml')
  const { url } = await stage.start('docker-registry', port => {
    fs.writeFileSync(config, JSON.stringify({ // which is YAML as well
      version: '0.1',
      storage: { filesystem: { rootdirectory: path.join(folder, 'data') } },
      http: { addr: `127.0.0.1:${port}` }
    }))
    return ['docker-registry', 'serve', config]
  })
  const { site } = await stage.up(url)
  await api(site, claim)
  await skopeo(stage, site, folder, claim)
}

async function api (site, claim) {
  const seen = []
  const ask = async (method, url, { headers, body } = {}) => {
    const answer = await fetch(url, { method, headers, body, redirect: 'manual' })
    seen.push(`${method} ${url}: ${answer.status} ${answer.headers.get('location') ?? ''}`)
    const bytes = Buffer.from(await answer.arrayBuffer())
    return { status: answer.status, headers: answer.headers, bytes }
  }
  const check = (what, ...conditions) => {
    claim(what, conditions.every(condition => condition), seen.join('\n'))
    seen.length = 0
  }
  const at = answer => new URL(answer.headers.get('location'), site).href
  const repository = `${site}/v2/app`

  // An upload in parts, each sent to where the answer before it led.
  const upload = async (bytes, parts) => {
    const size = Math.ceil(bytes.length / parts)
    let answer = await ask('POST', `${repository}/blobs/uploads/`)
    const places = [at(answer)]
    for (let from = 0; from < bytes.length; from += size) {
      const body = bytes.subarray(from, from + size)
      answer = await ask('PATCH', places.at(-1), {
        headers: {
          'Content-Type': 'application/octet-stream',
          'Content-Range': `${from}-${from + body.length - 1}`
        },
        body
      })
      places.push(at(answer))
    }
    const end = new URL(places.at(-1))
    end.searchParams.set('digest', digest(bytes))
    answer = await ask('PUT', end, { headers: { 'Content-Length': '0' } })
    return { ...answer, stays: places.every(place => place.startsWith(`${site}/`)) }
  }
  const push = async (tag, layer) => {
    const config = Buffer.from(JSON.stringify({ architecture: 'amd64', os: 'linux', tag }))
    await upload(config, 1)
    const manifest = JSON.stringify({
      schemaVersion: 2,
      mediaType: MANIFEST,
      config: { mediaType: CONFIG, size: config.length, digest: digest(config) },
      layers: [{ mediaType: LAYER, size: layer.length, digest: digest(layer) }]
    })
    const answer = await ask('PUT', `${repository}/manifests/${tag}`,
      { headers: { 'Content-Type': MANIFEST }, body: manifest })
    return { ...answer, digest: digest(manifest) }
  }
  const pull = reference =>
    ask('GET', `${repository}/manifests/${reference}`, { headers: { Accept: MANIFEST } })

  const version = await ask('GET', `${site}/v2/`)
  check('the API answers', version.status === 200)
  const layer = crypto.randomBytes(3_000_000)
  const missing = await ask('HEAD', `${repository}/blobs/${digest(layer)}`)
  const uploaded = await upload(layer, 3)
  check('a layer is uploaded in parts, without leaving the site', missing.status === 404,
    uploaded.status === 201, uploaded.stays)
  const present = await ask('HEAD', `${repository}/blobs/${digest(layer)}`)
  check('afterwards it is there', present.status === 200,
    present.headers.get('content-length') === String(layer.length))

  const first = await push('latest', layer)
  const pulled = await pull('latest')
  check('an image is pushed and pulled by its tag', first.status === 201, pulled.status === 200,
    digest(pulled.bytes) === first.digest,
    pulled.headers.get('docker-content-digest') === first.digest)
  const whole = await ask('GET', `${repository}/blobs/${digest(layer)}`)
  const rest = await ask('GET', `${repository}/blobs/${digest(layer)}`,
    { headers: { Range: 'bytes=2000000-' } })
  check('its layer comes whole, and from where a broken download ended', whole.bytes.equals(layer),
    rest.status === 206, rest.bytes.equals(layer.subarray(2_000_000)))

  await upload(Buffer.from('another layer'), 1)
  const second = await push('latest', Buffer.from('another layer'))
  const moved = await pull('latest')
  const old = await pull(first.digest)
  check('a tag that moves is seen at once, and the old image stays under its digest',
    digest(moved.bytes) === second.digest, digest(old.bytes) === first.digest)
}

// A real client, without a container engine.
async function skopeo (stage, site, folder, claim) {
  const [from, to] = [path.join(folder, 'from'), path.join(folder, 'to')]
  const blobs = path.join(from, 'blobs/sha256')
  fs.mkdirSync(blobs, { recursive: true })
  const store = (mediaType, bytes) => {
    fs.writeFileSync(path.join(blobs, digest(bytes).slice('sha256:'.length)), bytes)
    return { mediaType, size: bytes.length, digest: digest(bytes) }
  }
  const files = crypto.randomBytes(2_000_000)
  const layer = store(`${LAYER}+gzip`, zlib.gzipSync(files, { level: 1 }))
  const config = store(CONFIG, Buffer.from(JSON.stringify({
    architecture: 'amd64', os: 'linux', rootfs: { type: 'layers', diff_ids: [digest(files)] }
  })))
  const manifest = store(MANIFEST, Buffer.from(JSON.stringify(
    { schemaVersion: 2, mediaType: MANIFEST, config, layers: [layer] })))
  fs.writeFileSync(path.join(from, 'oci-layout'), '{"imageLayoutVersion":"1.0.0"}')
  fs.writeFileSync(path.join(from, 'index.json'), JSON.stringify({
    schemaVersion: 2,
    manifests: [{ ...manifest, annotations: { 'org.opencontainers.image.ref.name': 'v1' } }]
  }))
  const image = `docker://${new URL(site).host}/tool:v1`
  const copy = (...words) => stage.run(['skopeo', '--insecure-policy', 'copy', ...words])
  const pushed = await copy('--dest-tls-verify=false', `oci:${from}:v1`, image)
  const pulled = await copy('--src-tls-verify=false', image, `oci:${to}:v1`)
  const file = path.join('blobs/sha256', layer.digest.slice('sha256:'.length))
  const same = pulled.works && fs.existsSync(path.join(to, file))
  claim('skopeo pushes an image and pulls the same', pushed.works && same,
    pushed.said + pulled.said)
}
