// `crypto`: random numbers, digests, HMAC, and checking the signatures of tokens.

import host from "./host.js";
import { base64, bytesOf } from "./text.js";

const missing = (what) => new DOMException(`${what} is not supported`, "NotSupportedError");
const nameOf = (algorithm) => String(algorithm?.name ?? algorithm);
const hashOf = (algorithm) => nameOf(algorithm?.hash).toUpperCase();
const fromUrl = (text) => Uint8Array.fromBase64(text, { alphabet: "base64url" });
const toUrl = (bytes) => bytes.toBase64({ alphabet: "base64url", omitPadding: true });

// Their signatures are only checked.
const PUBLIC = ["RSASSA-PKCS1-v1_5", "RSA-PSS", "ECDSA", "Ed25519"];
const BLOCKS = { "SHA-1": 64, "SHA-256": 64, "SHA-384": 128, "SHA-512": 128 };

let secretOf, made;

export class CryptoKey {
  #parts;
  static {
    secretOf = (key) => key.#parts;
    made = (parts, type, algorithm, extractable, usages) => {
      const key = new CryptoKey();
      key.#parts = parts;
      return Object.freeze(Object.assign(key, { type, algorithm, extractable: Boolean(extractable), usages: [...usages] }));
    };
  }
}

function usable(key, algorithm, usage) {
  if (!(key instanceof CryptoKey)) throw new TypeError("this is not a CryptoKey");
  if (key.algorithm.name !== nameOf(algorithm)) throw new DOMException(`the key is for ${key.algorithm.name}`, "InvalidAccessError");
  if (!key.usages.includes(usage)) throw new DOMException(`the key is not meant to ${usage}`, "InvalidAccessError");
}

function hmacKey(bytes, algorithm, extractable, usages) {
  const hash = hashOf(algorithm);
  if (!(hash in BLOCKS)) throw missing(`HMAC with ${hash}`);
  if (bytes.length === 0) throw new DOMException("an HMAC key must have at least one byte", "DataError");
  return made([base64(bytes)], "secret", { name: "HMAC", hash: { name: hash }, length: bytes.length * 8 }, extractable, usages);
}

function publicKey(format, data, algorithm, extractable, usages) {
  const name = nameOf(algorithm);
  const details = { ...(typeof algorithm === "object" ? algorithm : {}), name };
  const isJwk = format === "jwk";
  if (isJwk && data.d !== undefined || format === "pkcs8") throw missing(`signing with ${name}`);
  if (!isJwk && format !== "spki" && format !== "raw") throw missing(`the key format ${format}`);
  const parts = !isJwk ? [bytesOf(data)]
    : data.kty === "RSA" ? [fromUrl(data.n), fromUrl(data.e)]
    : data.kty === "EC" ? [new Uint8Array([4, ...fromUrl(data.x), ...fromUrl(data.y)])]
    : [fromUrl(data.x)];
  return made(parts.map(base64), "public", details, extractable, usages);
}

const subtle = {
  async digest(algorithm, data) { return host.digest(nameOf(algorithm).toUpperCase(), base64(data)).buffer; },
  async importKey(format, data, algorithm, extractable, usages) {
    const name = nameOf(algorithm);
    if (PUBLIC.includes(name)) return publicKey(format, data, algorithm, extractable, usages);
    if (name !== "HMAC") throw missing(`the algorithm ${name}`);
    if (format !== "raw" && format !== "jwk") throw missing(`the key format ${format}`);
    return hmacKey(format === "jwk" ? fromUrl(data.k) : bytesOf(data), algorithm, extractable, usages);
  },
  async exportKey(format, key) {
    if (!key.extractable || key.type !== "secret") throw new DOMException("this key cannot be exported", "InvalidAccessError");
    const bytes = Uint8Array.fromBase64(secretOf(key)[0]);
    if (format === "raw") return bytes.buffer;
    if (format !== "jwk") throw missing(`the key format ${format}`);
    return { kty: "oct", k: toUrl(bytes), alg: `HS${key.algorithm.hash.name.slice(4)}`, ext: true, key_ops: key.usages };
  },
  async generateKey(algorithm, extractable, usages) {
    if (nameOf(algorithm) !== "HMAC") throw missing(`generating keys for ${nameOf(algorithm)}`);
    const length = (algorithm.length ?? 8 * (BLOCKS[hashOf(algorithm)] ?? 64)) / 8;
    return hmacKey(host.random(length), algorithm, extractable, usages);
  },
  async sign(algorithm, key, data) {
    usable(key, algorithm, "sign");
    if (key.type !== "secret") throw missing(`signing with ${key.algorithm.name}`);
    return host.hmac(key.algorithm.hash.name, secretOf(key)[0], base64(data)).buffer;
  },
  async verify(algorithm, key, signature, data) {
    usable(key, algorithm, "verify");
    const { name, hash, namedCurve } = key.algorithm;
    if (name === "HMAC") return host.equal(base64(host.hmac(hash.name, secretOf(key)[0], base64(data))), base64(signature));
    const how = name === "ECDSA" ? `ECDSA ${namedCurve} ${hashOf(algorithm)}` : name === "Ed25519" ? name : `${name} ${hashOf(key.algorithm)}`;
    return host.verify(how, secretOf(key), base64(signature), base64(data));
  },
  timingSafeEqual(one, other) {
    if (one.byteLength !== other.byteLength) throw new TypeError("both need the same length");
    return host.equal(base64(one), base64(other));
  },
};
for (const name of ["encrypt", "decrypt", "deriveKey", "deriveBits", "wrapKey", "unwrapKey"]) {
  subtle[name] = async () => { throw missing(`crypto.subtle.${name}`); };
}

export const crypto = {
  subtle,
  getRandomValues(into) {
    const bytes = bytesOf(into);
    if (bytes.length > 65_536) throw new DOMException("at most 65536 bytes at a time", "QuotaExceededError");
    bytes.set(host.random(bytes.length));
    return into;
  },
  randomUUID() {
    const bytes = host.random(16);
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    return bytes.toHex().replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
  },
};
