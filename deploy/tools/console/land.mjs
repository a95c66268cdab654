// Computes the land of the map: `node deploy/tools/console/land.mjs POLYGONS > deploy/tools/console/web/land.js`
//
// POLYGONS is "land" of Natural Earth (1:110m, naturalearthdata.com, public domain) as GeoJSON, or as
// a list of polygons, each with its rings of [longitude, latitude]. A dot is drawn where the middle of
// its cell is land.

import fs from 'node:fs'

const STEP = 2 // degrees between dots
const [NORTH, SOUTH, WEST] = [78, -48, -170] // no map needs more ice; Alaska's west is left, Siberia's east is right

const rings = read(JSON.parse(fs.readFileSync(process.argv[2], 'utf8'))).flat().map(unbroken)
const [rows, columns] = [(NORTH - SOUTH) / STEP, 360 / STEP]
const bits = Buffer.alloc(Math.ceil(rows * columns / 8))
for (let at = 0; at < rows * columns; at++) {
  const latitude = NORTH - (Math.floor(at / columns) + 0.5) * STEP
  const longitude = (WEST + (at % columns + 0.5) * STEP + 540) % 360 - 180
  // Of rings within each other every second one is water.
  const around = rings.filter(ring => [0, 360, -360].some(turn => isWithin(longitude + turn, latitude, ring)))
  if (around.length % 2 === 1) bits[at >> 3] |= 128 >> (at & 7)
}
const lines = bits.toString('base64').match(/.{1,110}/g).map(line => `    "${line}"`)
process.stdout.write(`// Where there is land: a bit for each cell of the map, from the north-west on. Made by ../land.mjs
// from Natural Earth (naturalearthdata.com), which is in the public domain.

export const LAND = {
  rows: ${rows}, columns: ${columns}, north: ${NORTH}, west: ${WEST}, step: ${STEP},
  bits:
${lines.join(' +\n')},
};
`)

function read (data) {
  if (Array.isArray(data)) return data
  const shapes = (data.features ?? [data]).map(one => one.geometry ?? one)
  return shapes.flatMap(({ type, coordinates }) => type === 'MultiPolygon' ? coordinates : [coordinates])
}

// A ring that crosses the 180th meridian goes on beyond it, and does not jump to the other side of the map.
function unbroken (ring) {
  let before = ring[0][0]
  return ring.map(([x, y]) => {
    before = x + 360 * Math.round((before - x) / 360)
    return [before, y]
  })
}

// Counts the sides that a ray to the east crosses.
function isWithin (x, y, ring) {
  let within = false
  for (let at = 0, before = ring.length - 1; at < ring.length; before = at++) {
    const [[ax, ay], [bx, by]] = [ring[at], ring[before]]
    if (ay > y !== by > y && x < (bx - ax) * (y - ay) / (by - ay) + ax) within = !within
  }
  return within
}
