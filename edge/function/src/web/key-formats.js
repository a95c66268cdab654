// Generates, imports and exports each family of keys.

import { callNative, check, generateBytes } from "./crypto.js";
import {
  BIT_STRING, INTEGER, OCTET_STRING, readElements, readKeyInfo, readSequence, SEQUENCE, trimZeros, writeElement, writeInteger,
  writeKeyInfo,
} from "./der.js";
import { base64url, fromBase64, joined, toHex } from "./text.js";

/** @typedef {Record<string, any>} Params A normalized algorithm. */
/** @typedef {{ algorithm: Params, secret?: any, public?: any, private?: any }} Material The bytes are as the primitives take them. */
/**
 * @typedef {object} Family
 * @property {string[]} formats
 * @property {(params: Params) => Material} [generate]
 * @property {(params: Params, format: string, data: any) => Material} read
 * @property {(key: Material, format: string) => any} write
 * @property {(params: Params) => number | null} [countBits] The length of a derived key.
 * @property {(algorithm: Params) => Record<string, string>} [describe] The members of a JWK that follow from the algorithm.
 */

/** @param {Params} jwk @param {string} name @returns {Uint8Array} */
function readMember(jwk, name) {
  try { return fromBase64(jwk[name]); } catch { throw new DOMException(`the JWK needs "${name}" in base64url`, "DataError"); }
}

/** @type {(format: string, data: any) => Uint8Array} */
const readSecret = (format, data) => (format === "jwk" ? readMember(data, "k") : data);
/** @type {Family["write"]} */
const writeSecret = ({ secret }, format) => (format === "jwk" ? { k: base64url(secret) } : secret);

/** @type {Family} */
export const PASSWORD = {
  formats: ["raw"],
  read: (algorithm, _format, secret) => ({ algorithm, secret }),
  write: writeSecret,
  countBits: () => null,
};

/** @param {number} length */
function checkAesLength(length, error = "OperationError") {
  check([128, 192, 256].includes(length), error, `an AES key has 128, 192 or 256 bits, not ${length}`);
  return length;
}

/** @type {Family} */
export const AES = {
  formats: ["raw", "jwk"],
  generate: (algorithm) => ({ algorithm, secret: generateBytes(checkAesLength(algorithm.length) / 8) }),
  read({ name }, format, data) {
    const secret = readSecret(format, data);
    return { algorithm: { name, length: checkAesLength(secret.length * 8, "DataError") }, secret };
  },
  write: writeSecret,
  countBits: ({ length }) => checkAesLength(length),
  describe: ({ name, length }) => ({ kty: "oct", alg: `A${length}${name.slice(4)}` }),
};

/** @param {Params} params */
function countHmacBits({ hash, length = ["SHA-1", "SHA-256"].includes(hash.name) ? 512 : 1024 }) {
  check(length > 0, "OperationError", "an HMAC key must have at least one byte");
  return length;
}

/** @type {Family} */
export const HMAC = {
  formats: ["raw", "jwk"],
  generate: (params) => HMAC.read(params, "raw", generateBytes(Math.ceil(countHmacBits(params) / 8))),
  read(params, format, data) {
    const secret = readSecret(format, data);
    const { length = secret.length * 8 } = params;
    check(secret.length > 0, "DataError", "an HMAC key must have at least one byte");
    check(Math.ceil(length / 8) === secret.length, "DataError", `the key does not have ${length} bits`);
    return { algorithm: { ...params, length }, secret };
  },
  write: writeSecret,
  countBits: countHmacBits,
  describe: ({ hash }) => ({ kty: "oct", alg: `HS${hash.name.slice(4)}` }),
};

const RSA_IDENTIFIER = "06092a864886f70d0101010500";
const RSA_MEMBERS = ["n", "e", "d", "p", "q", "dp", "dq", "qi"];

/** In the order of `RSA_MEMBERS`. @param {string} format @param {Uint8Array} bytes */
function readRsaNumbers(format, bytes) {
  const key = readKeyInfo(format, RSA_IDENTIFIER, bytes);
  const numbers = format === "spki" ? readSequence(key, INTEGER, INTEGER) : readSequence(key, INTEGER, ...RSA_MEMBERS.map(() => INTEGER)).slice(1);
  return numbers.map(trimZeros);
}

/** @type {(format: string, numbers: ArrayLike<number>[]) => Uint8Array} */
const writeRsaNumbers = (format, numbers) => writeKeyInfo(format, RSA_IDENTIFIER, writeElement(SEQUENCE, ...numbers.map(writeInteger)));

/** @type {Family} */
export const RSA = {
  formats: ["spki", "pkcs8", "jwk"],
  generate(params) {
    check(toHex(trimZeros(params.publicExponent)) === "010001", "OperationError", "publicExponent must be 65537");
    const key = callNative("generateRsa", params.modulusLength);
    check(key, "OperationError", "modulusLength must be 2048, 3072 or 4096");
    return RSA.read(params, "pkcs8", key);
  },
  read({ name, hash }, format, data) {
    const numbers = format !== "jwk" ? readRsaNumbers(format, data)
      : RSA_MEMBERS.slice(0, data.d === undefined ? 2 : undefined).map((member) => trimZeros(readMember(data, member)));
    check(numbers.every((number) => number[0] > 0), "DataError", "a number of the RSA key is 0");
    const [n, e, d] = numbers;
    return {
      algorithm: { name, modulusLength: n.length * 8 - Math.clz32(n[0] << 24), publicExponent: e.slice(), hash },
      public: writeRsaNumbers("spki", [n, e]),
      private: d && writeRsaNumbers("pkcs8", [[0], ...numbers]),
    };
  },
  write(key, format) {
    const bytes = key.private ?? key.public;
    if (format !== "jwk") return bytes;
    return Object.fromEntries(readRsaNumbers(key.private ? "pkcs8" : "spki", bytes).map((number, at) => [RSA_MEMBERS[at], base64url(number)]));
  },
  describe({ name, hash }) {
    const bits = hash.name.slice(4);
    return { kty: "RSA", alg: name === "RSA-OAEP" ? `${name}-${bits}`.replace(/-1$/, "") : `${name === "RSA-PSS" ? "PS" : "RS"}${bits}` };
  },
};

/** @type {Record<string, { size: number, identifier: string }>} */
const CURVES = {
  "P-256": { size: 32, identifier: "06072a8648ce3d020106082a8648ce3d030107" },
  "P-384": { size: 48, identifier: "06072a8648ce3d020106052b81040022" },
  "P-521": { size: 66, identifier: "06072a8648ce3d020106052b81040023" },
  Ed25519: { size: 32, identifier: "06032b6570" },
  X25519: { size: 32, identifier: "06032b656e" },
};
const UNCOMPRESSED = 4;
const PUBLIC_KEY_TAG = 0xa1;

/** @param {Params} algorithm */
function findCurve({ name, namedCurve }) {
  const isNist = namedCurve !== undefined;
  check(!isNist || (namedCurve.startsWith("P-") && namedCurve in CURVES), "NotSupportedError", `the curve ${namedCurve} is not supported`);
  return { curve: namedCurve ?? name, isNist, ...CURVES[namedCurve ?? name] };
}

/** @param {Params} algorithm @param {Uint8Array} point @returns {Material} */
function readPoint(algorithm, point) {
  const { curve, isNist, size, identifier } = findCurve(algorithm);
  const checked = isNist ? callNative("checkPoint", curve, point) : point.length === size;
  check(checked, "DataError", `this is not a public key of ${curve}`);
  return { algorithm, public: isNist ? readKeyInfo("spki", identifier, checked) : point };
}

/** @param {Params} algorithm @param {Uint8Array} scalar @returns {Material} */
function readScalar(algorithm, scalar) {
  const { curve, size } = findCurve(algorithm);
  const point = scalar.length === size && callNative("computePoint", curve, scalar);
  check(point, "DataError", `this is not a private key of ${curve}`);
  return { algorithm, public: point, private: scalar };
}

/** @type {Family} */
export const CURVE = {
  formats: ["raw", "spki", "pkcs8", "jwk"],
  generate(algorithm) {
    const { curve, isNist, size } = findCurve(algorithm);
    return readScalar(algorithm, isNist ? callNative("generateScalar", curve) : generateBytes(size));
  },
  read(algorithm, format, data) {
    const { isNist, identifier } = findCurve(algorithm);
    if (format !== "jwk") {
      const bytes = format === "raw" ? data : readKeyInfo(format, identifier, data);
      if (format !== "pkcs8") return readPoint(algorithm, bytes);
      return readScalar(algorithm, isNist ? readSequence(bytes, INTEGER, OCTET_STRING)[1] : readElements(bytes, OCTET_STRING)[0]);
    }
    const point = isNist ? joined([[UNCOMPRESSED], readMember(data, "x"), readMember(data, "y")]) : readMember(data, "x");
    if (data.d === undefined) return readPoint(algorithm, point);
    const key = readScalar(algorithm, readMember(data, "d"));
    check(callNative("equal", key.public, point), "DataError", "the public and private parts of the JWK do not match");
    return key;
  },
  write({ algorithm, public: point, private: scalar }, format) {
    const { isNist, size, identifier } = findCurve(algorithm);
    if (format === "raw") return point;
    if (format === "spki") return writeKeyInfo(format, identifier, point);
    if (format === "pkcs8") {
      const key = writeElement(OCTET_STRING, scalar);
      if (!isNist) return writeKeyInfo(format, identifier, key);
      return writeKeyInfo(format, identifier, writeElement(SEQUENCE, writeInteger([1]), key, writeElement(PUBLIC_KEY_TAG, writeElement(BIT_STRING, [0], point))));
    }
    const jwk = isNist ? { x: base64url(point.subarray(1, -size)), y: base64url(point.subarray(-size)) } : { x: base64url(point) };
    return scalar ? { ...jwk, d: base64url(scalar) } : jwk;
  },
  describe: ({ name, namedCurve }) => ({ kty: namedCurve ? "EC" : "OKP", crv: namedCurve ?? name, ...(name === "Ed25519" && { alg: name }) }),
};
