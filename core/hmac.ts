/**
 * Signs and verifies bytes with HMAC-SHA-256, using WebCrypto.
 *
 * @module
 */

type Bytes = Uint8Array<ArrayBuffer>;

function importKey(secret: Bytes, usage: "sign" | "verify"): Promise<CryptoKey> {
  return crypto.subtle.importKey("raw", secret, { name: "HMAC", hash: "SHA-256" }, false, [usage]);
}

/**
 * Signs bytes with HMAC-SHA-256.
 *
 * @param secret The key, which must have at least one byte.
 * @param data The bytes to sign.
 * @returns The 32-byte signature.
 * @internal Exported for the packages of this library.
 */
export async function signHmac(
  secret: Uint8Array<ArrayBuffer>,
  data: Uint8Array<ArrayBuffer>,
): Promise<Uint8Array<ArrayBuffer>> {
  return new Uint8Array(await crypto.subtle.sign("HMAC", await importKey(secret, "sign"), data));
}

/** Returns true if the signature is valid. WebCrypto compares it in constant time. */
export async function verifyHmac(secret: Bytes, data: Bytes, signature: Bytes): Promise<boolean> {
  return await crypto.subtle.verify("HMAC", await importKey(secret, "verify"), signature, data);
}
