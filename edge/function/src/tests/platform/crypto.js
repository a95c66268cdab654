/* global expect, failureOf, bytes */
// WebCrypto. The fixed values are from Node.js.

const { subtle } = crypto;
const hex = (data) => new Uint8Array(data).toHex();
const damage = (data) => new Uint8Array(data).map((byte, at) => (at === 3 ? byte ^ 1 : byte));
const [secret, data, hash] = [bytes("0123456789abcdef"), bytes("more than one block"), "SHA-256"];

async function checkCiphers() {
  const rows = [
    [{ name: "AES-GCM", iv: secret.slice(4), additionalData: data }, "df6c3b48bd68879d597bb148a13181416fa78d30d38d0c5207ab94b631a2f89745d92e"],
    [{ name: "AES-GCM", iv: secret, additionalData: data, tagLength: 96 }, "90e8b5056bbc31a572316992996f586b6efbecea04a069c175f09f4c417582"],
    [{ name: "AES-CBC", iv: secret }, "4db6862218a680e1c4cfc8727a0d43ddf8e9ca2e33e95dbf334fa5e9bb9b1bae"],
    [{ name: "AES-CTR", counter: secret.with(15, 255), length: 8 }, "355f6697b35afbec69b5cc7eac65c52f69a3c5"],
  ];
  for (const [params, want] of rows) {
    const key = await subtle.importKey("raw", secret, params.name, false, ["encrypt", "decrypt"]);
    const sealed = await subtle.encrypt(params, key, data);
    expect(params.name, [hex(sealed), hex(await subtle.decrypt(params, key, sealed))], [want, hex(data)]);
    if (params.name === "AES-GCM") expect("a changed message", await failureOf(() => subtle.decrypt(params, key, damage(sealed))), "OperationError");
    else expect("a key that is not extractable", await failureOf(() => subtle.exportKey("raw", key)), "InvalidAccessError");
  }
}

async function checkDerivation() {
  const derive = async (name, iterations, bits = 128) =>
    subtle.deriveBits({ name, hash, salt: data, info: secret, iterations }, await subtle.importKey("raw", secret, name, false, ["deriveBits"]), bits);
  expect("HKDF and PBKDF2", [hex(await derive("HKDF")), hex(await derive("PBKDF2", 10))], ["e336b071f565f68edb3cf8a50316df0d", "fd87f977dd41a67090851c3ad7b54016"]);
  expect("PBKDF2 is bounded", await failureOf(() => derive("PBKDF2", 500_001, 512)), "NotSupportedError");
  for (const params of [{ name: "X25519" }, { name: "ECDH", namedCurve: "P-384" }]) {
    const [one, other] = await Promise.all([0, 1].map(() => subtle.generateKey(params, true, ["deriveKey"])));
    const agree = (own, peer) => subtle.deriveKey({ ...params, public: peer.publicKey }, own.privateKey, { name: "AES-KW", length: 256 }, false, ["wrapKey", "unwrapKey"]);
    const wrapped = await subtle.wrapKey("jwk", one.privateKey, await agree(one, other), "AES-KW");
    const key = await subtle.unwrapKey("jwk", wrapped, await agree(other, one), "AES-KW", params, true, ["deriveKey"]);
    expect(params.name, await subtle.exportKey("jwk", key), await subtle.exportKey("jwk", one.privateKey));
  }
}

async function checkKeyPairs() {
  const rsa = await subtle.generateKey({ name: "RSA-OAEP", hash, modulusLength: 2048, publicExponent: Uint8Array.of(1, 0, 1) }, true, ["encrypt", "decrypt"]);
  expect("RSA-OAEP", hex(await subtle.decrypt("RSA-OAEP", rsa.privateKey, await subtle.encrypt("RSA-OAEP", rsa.publicKey, data))), hex(data));
  const identity = new Uint8Array(64).with(0, 1);
  const weak = await subtle.importKey("raw", identity.slice(0, 32), "Ed25519", false, ["verify"]);
  expect("a point of small order", await subtle.verify("Ed25519", weak, identity, data), false);
  const curves = ["P-256", "P-384", "P-521"].map((namedCurve) => ({ name: "ECDSA", namedCurve, hash: "SHA-384" }));
  for (const params of [{ name: "RSASSA-PKCS1-v1_5", hash }, { name: "RSA-PSS", hash, saltLength: 20 }, { name: "Ed25519" }, ...curves]) {
    const pair = params.name.startsWith("RSA") ? rsa : await subtle.generateKey(params, true, ["sign", "verify"]);
    const reload = async (format, key, usage) => subtle.importKey(format, await subtle.exportKey(format, key), params, true, [usage]);
    const signer = await reload("jwk", await reload("pkcs8", pair.privateKey, "sign"), "sign");
    const verifier = await reload("jwk", await reload("spki", pair.publicKey, "verify"), "verify");
    const signature = await subtle.sign(params, signer, data);
    expect(params.name, [await subtle.verify(params, verifier, signature, data), await subtle.verify(params, verifier, signature, damage(data))], [true, false]);
    expect("an empty signature", await subtle.verify(params, verifier, new Uint8Array(), data), false);
    expect("a public key has no private part", "d" in await subtle.exportKey("jwk", pair.publicKey), false);
    expect("a truncated key", await failureOf(async () => subtle.importKey("spki", (await subtle.exportKey("spki", verifier)).slice(0, -1), params, true, [])), "DataError");
    if (pair === rsa) expect("what jose checks", [verifier.algorithm.modulusLength, verifier.algorithm.hash, `${verifier}`], [2048, { name: hash }, "[object CryptoKey]"]);
  }
}

export const run = () => Promise.all([checkCiphers(), checkDerivation(), checkKeyPairs()]);
