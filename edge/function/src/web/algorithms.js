// The algorithms of `crypto.subtle`: their parameters, key usages and operations.

import { callNative, check } from "./crypto.js";
import { AES, CURVE, HMAC, PASSWORD, RSA } from "./key-formats.js";
import { toHex } from "./text.js";

/** @import { Family, Material, Params } from "./key-formats.js" */
/** @typedef {(params: Params, key: Material, data: any, signature?: Uint8Array) => any} Operation Returns `undefined` if it fails. */
/**
 * The lists name the parameters for generating or deriving a key, for importing it, and for using it. `?` marks optional ones.
 * @typedef {object} Algorithm
 * @property {Family} family
 * @property {Record<string, string[]>} usages By the type of the key.
 * @property {string[]} [generate]
 * @property {string[]} [import]
 * @property {string[]} [use]
 * @property {Record<string, Operation>} operations
 */

/** @type {Record<string, number>} */
export const HASH_BITS = { "SHA-1": 160, "SHA-256": 256, "SHA-384": 384, "SHA-512": 512 };
/** For all blocks of the output together, because the engine cannot interrupt a native call. */
const MAX_PBKDF2_ITERATIONS = 1_000_000;
const GCM_TAG_BITS = [32, 64, 96, 104, 112, 120, 128];

const SIGNING = { public: ["verify"], private: ["sign"] };
const DERIVING = ["deriveKey", "deriveBits"];

/** @param {(direction: string, params: Params, key: Material, data: Uint8Array) => any} run @returns {Record<string, Operation>} */
function defineCipher(run) {
  const [encrypt, decrypt] = [run.bind(null, "encrypt"), run.bind(null, "decrypt")];
  return { encrypt, decrypt, wrapKey: encrypt, unwrapKey: decrypt };
}

/** @type {(use: string[], operations: Record<string, Operation>) => Algorithm} */
const defineAes = (use, operations) => ({ family: AES, usages: { secret: Object.keys(operations) }, generate: ["length"], use, operations });

const { wrapKey, unwrapKey } = defineCipher((direction, _params, { algorithm, secret }, data) => {
  check(algorithm.length !== 192, "NotSupportedError", "AES-KW with 192 bits is not supported");
  return callNative(`${direction}Kw`, secret, data);
});

const RSA_KEYS = { family: RSA, generate: ["hash", "modulusLength", "publicExponent"], import: ["hash"] };
const NIST_KEYS = { family: CURVE, generate: ["namedCurve"], import: ["namedCurve"] };

/** @param {Material} key */
function checkRsaKey(key) {
  const bits = key.algorithm.modulusLength;
  check(bits >= 2048 && bits <= 8192, "NotSupportedError", `an RSA key must have 2048 to 8192 bits, not ${bits}`);
  return key.private ?? key.public;
}

/** @type {Operation} */
function signOrVerifyRsa({ name, saltLength }, key, data, signature) {
  const hash = key.algorithm.hash.name;
  check(hash !== "SHA-1" || (signature && name !== "RSA-PSS"), "NotSupportedError", "RSA signatures with SHA-1 can only be verified, and not with PSS");
  const salt = name === "RSA-PSS" ? Math.min(saltLength ?? HASH_BITS[hash] / 8, 0xffff) : undefined;
  return callNative(signature ? "verifyRsa" : "signRsa", hash, salt, checkRsaKey(key), data, signature);
}

/** The y coordinates of these points on Ed25519. The library accepts them, though one signature then fits many messages. */
const SMALL_ORDER = [
  /^0[01]0{62}$|^e[cde]f{60}7f$/,
  /^26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05$/,
  /^c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a$/,
];

/** @param {Uint8Array} bytes A public key, or a signature, which starts with a point. */
function hasSmallOrder(bytes) {
  const y = bytes.slice(0, 32);
  y[31] &= 0x7f;
  return SMALL_ORDER.some((pattern) => pattern.test(toHex(y)));
}

/** @type {Operation} */
const signHmac = (_params, { algorithm, secret }, data) => callNative("hmac", algorithm.hash.name, secret, data);

/** @type {Operation} */
function agreeOnSecret({ public: peer }, key, bits) {
  const { name, namedCurve } = key.algorithm;
  const fits = peer.type === "public" && peer.algorithm.name === name && peer.algorithm.namedCurve === namedCurve;
  check(fits, "InvalidAccessError", "public must be a public key of the same algorithm and curve");
  const secret = callNative("agree", namedCurve ?? name, key.private, peer.public);
  if (secret === undefined || bits === null) return secret;
  check(bits <= secret.length * 8, "OperationError", `this curve gives at most ${secret.length * 8} bits`);
  if (bits % 8 !== 0) secret[bits >> 3] &= 0xff00 >> (bits % 8);
  return secret.slice(0, Math.ceil(bits / 8));
}
const AGREEMENT = { usages: { public: [], private: DERIVING }, use: ["public"], operations: { deriveBits: agreeOnSecret, deriveKey: agreeOnSecret } };

/** @param {string[]} use @param {Operation} run @returns {Algorithm} */
function defineDerivation(use, run) {
  /** @type {Operation} */
  const derive = (params, key, bits) => {
    check(bits !== null && bits % 8 === 0, "OperationError", "the length must be a multiple of 8");
    return bits === 0 ? new Uint8Array() : run(params, key, bits);
  };
  return { family: PASSWORD, usages: { secret: DERIVING }, use, operations: { deriveBits: derive, deriveKey: derive } };
}

/** @type {Record<string, Algorithm>} */
export const ALGORITHMS = {
  "AES-CBC": defineAes(["iv"], defineCipher((direction, { iv }, { secret }, data) => {
    check(iv.length === 16, "OperationError", "iv must have 16 bytes");
    return callNative(`${direction}Cbc`, secret, data, iv);
  })),
  "AES-CTR": defineAes(["counter", "length"], defineCipher((_direction, { counter, length }, { secret }, data) => {
    check(counter.length === 16 && length >= 1 && length <= 128, "OperationError", "counter must have 16 bytes, and length be 1 to 128");
    return callNative("applyCtr", secret, data, counter, length);
  })),
  "AES-GCM": defineAes(["additionalData?", "iv", "tagLength?"], defineCipher((direction, params, { secret }, data) => {
    const { iv, additionalData = new Uint8Array(), tagLength = 128 } = params;
    check(GCM_TAG_BITS.includes(tagLength), "OperationError", `tagLength must be one of ${GCM_TAG_BITS.join(", ")}`);
    return callNative(`${direction}Gcm`, secret, data, iv, additionalData, tagLength / 8);
  })),
  "AES-KW": defineAes([], { wrapKey, unwrapKey }),
  HMAC: {
    family: HMAC, usages: { secret: ["sign", "verify"] }, generate: ["hash", "length?"], import: ["hash", "length?"],
    operations: { sign: signHmac, verify: (params, key, data, signature) => callNative("equal", signHmac(params, key, data), signature) },
  },
  "RSASSA-PKCS1-v1_5": { ...RSA_KEYS, usages: SIGNING, operations: { sign: signOrVerifyRsa, verify: signOrVerifyRsa } },
  // The standard requires saltLength, but deployed functions may omit it.
  "RSA-PSS": { ...RSA_KEYS, usages: SIGNING, use: ["saltLength?"], operations: { sign: signOrVerifyRsa, verify: signOrVerifyRsa } },
  "RSA-OAEP": {
    ...RSA_KEYS, usages: { public: ["encrypt", "wrapKey"], private: ["decrypt", "unwrapKey"] }, use: ["label?"],
    operations: defineCipher((direction, { label }, key, data) => callNative(`${direction}Rsa`, key.algorithm.hash.name, checkRsaKey(key), data, label)),
  },
  ECDSA: {
    ...NIST_KEYS, usages: SIGNING, use: ["hash"],
    operations: {
      sign: ({ hash }, key, data) => callNative("signEcdsa", key.algorithm.namedCurve, hash.name, key.private, data),
      verify: ({ hash }, key, data, signature) => callNative("verifyEcdsa", key.algorithm.namedCurve, hash.name, key.public, data, signature),
    },
  },
  Ed25519: {
    family: CURVE, usages: SIGNING,
    operations: {
      sign: (_params, key, data) => callNative("signEd25519", key.private, data),
      verify: (_params, key, data, signature) =>
        !hasSmallOrder(key.public) && !(signature && hasSmallOrder(signature)) && callNative("verifyEd25519", key.public, data, signature),
    },
  },
  ECDH: { ...NIST_KEYS, ...AGREEMENT },
  X25519: { family: CURVE, ...AGREEMENT },
  HKDF: defineDerivation(["hash", "info", "salt"], ({ hash, salt, info }, { secret }, bits) => callNative("hkdf", hash.name, secret, salt, info, bits / 8)),
  PBKDF2: defineDerivation(["hash", "iterations", "salt"], ({ hash, salt, iterations }, { secret }, bits) => {
    const max = Math.floor(MAX_PBKDF2_ITERATIONS / Math.ceil(bits / HASH_BITS[hash.name]));
    check(iterations <= max, "NotSupportedError", `PBKDF2 allows at most ${max} iterations for this length`);
    return callNative("pbkdf2", hash.name, secret, salt, iterations, bits / 8);
  }),
};
