// A development server as Vite is one: modules that browsers load one by one, and a WebSocket that
// announces changes to them. Changed styles are announced in an event stream, as webpack does it.

import crypto from 'node:crypto'
import fs from 'node:fs'
import http from 'node:http'
import path from 'node:path'

const [port, root] = process.argv.slice(2)
const TYPES = { '.html': 'text/html', '.js': 'text/javascript', '.css': 'text/css' }

const sockets = new Set()
const streams = new Set()

const server = http.createServer((request, response) => {
  const name = new URL(request.url, 'http://localhost').pathname
  if (name === '/changes') {
    response.writeHead(200, { 'Content-Type': 'text/event-stream', 'Cache-Control': 'no-cache' })
    response.write(': connected\n\n')
    streams.add(response)
    response.on('close', () => streams.delete(response))
    return
  }
  const file = path.join(root, name === '/' ? 'index.html' : path.basename(name))
  if (!fs.existsSync(file)) return response.writeHead(404).end()
  const text = fs.readFileSync(file)
  const tag = `W/"${crypto.createHash('sha1').update(text).digest('hex')}"`
  const fields = { 'Cache-Control': 'no-cache', ETag: tag }
  if (request.headers['if-none-match'] === tag) return response.writeHead(304, fields).end()
  response.writeHead(200, { ...fields, 'Content-Type': TYPES[path.extname(file)] }).end(text)
})

server.on('upgrade', (request, socket) => {
  const { origin, host } = request.headers
  const accepted = request.headers['sec-websocket-protocol'] === 'vite-hmr' &&
    origin === `http://${host}` // no other site may listen
  if (!accepted) return socket.end('HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n')
  const key = request.headers['sec-websocket-key'] + '258EAFA5-E914-47DA-95CA-C5AB0DC85B11'
  socket.write('HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n' +
    `Sec-WebSocket-Accept: ${crypto.createHash('sha1').update(key).digest('base64')}\r\n` +
    'Sec-WebSocket-Protocol: vite-hmr\r\n\r\n')
  sockets.add(socket)
  socket.on('close', () => sockets.delete(socket)).on('error', () => {})
  socket.resume()
  send(socket, { type: 'connected' })
})

// A text frame (RFC 6455 section 5.2) of less than 126 bytes.
function send (socket, message) {
  const text = Buffer.from(JSON.stringify(message))
  socket.write(Buffer.concat([Buffer.from([0x81, text.length]), text]))
}

fs.watch(root, (event, name) => {
  if (name.endsWith('.css')) for (const stream of streams) stream.write(`data: ${name}\n\n`)
  if (name.endsWith('.js')) for (const socket of sockets) send(socket, { type: 'full-reload' })
})

server.listen(Number(port), '127.0.0.1')
