/**
 * Signs and verifies replay markers, the header values that make a handler skip its side effects.
 * A signed marker has the form `v1.<key id>.<expiry>.<signature>`. `docs/contract/tools.md` has the
 * format and test vectors. Signing is opt-in. Contract: C204.
 *
 * @module
 */

import { isBytes } from "../../core/bytes.ts";
import { fromBase64, toBase64Text } from "../../core/base64.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { signHmac, verifyHmac } from "../../core/hmac.ts";
import { encodeUtf8 } from "../../core/text.ts";
import type { ReplayProblem } from "../../runtime/api/events.ts";
import { readKey } from "../../internal/util/key_text.ts";

/** A secret of at least 32 bytes: raw bytes, base64, base64url, or hex with the prefix `hex:`. */
export type ReplayKey = Uint8Array | string;

/** Keys by id. An id has 1 to 64 letters, digits, `-` or `_`, and is visible in the marker. */
export type ReplayKeys = Readonly<Record<string, ReplayKey>>;

/** The signed values that tie a marker to one message and queue. A missing id is `""`. */
export interface SignedFields {
  readonly messageId: string;
  readonly traceId: string;
  readonly queue: string;
}

const VERSION = "v1";
const KEY_ID_PATTERN = /^[\w-]{1,64}$/;
/** Captures the key id, the expiry and the signature, which is 32 bytes in base64. */
const MARKER_PATTERN = /^v1\.([\w-]{1,64})\.(\d{1,16})\.([A-Za-z0-9+/]{43}=)$/;
const MIN_KEY_BYTES = 32;

export class MarkerKeys {
  readonly #keys: Map<string, Uint8Array<ArrayBuffer>> = new Map();

  /** @throws {BabelQueueError} `invalid_option`; the message never contains a key. */
  constructor(keys: ReplayKeys | undefined, usage: "sign" | "verify") {
    const isRecord = typeof keys === "object" && keys !== null && !(Symbol.iterator in keys);
    for (const [id, key] of isRecord ? Object.entries(keys) : []) {
      this.#keys.set(id, parseKey(id, key));
    }
    if (this.#keys.size > 0) return;
    throw new BabelQueueError(
      "invalid_option",
      `Cannot ${usage} replay markers: 'keys' must be an object that maps at least one id to a key`,
    );
  }

  get ids(): string[] {
    return [...this.#keys.keys()];
  }

  /** Creates a marker that expires at `expiresAtMs`, a Unix time. */
  async sign(keyId: string, expiresAtMs: number, fields: SignedFields): Promise<string> {
    const expiry = String(Math.ceil(expiresAtMs));
    const signature = await signHmac(this.#keys.get(keyId)!, bytesToSign(keyId, expiry, fields));
    return [VERSION, keyId, expiry, toBase64Text(signature)].join(".");
  }

  /** Returns the id of the key that signed the marker, or the reason why the marker is invalid. */
  async verify(
    marker: string,
    nowMs: number,
    fields: SignedFields,
  ): Promise<{ readonly keyId: string } | { readonly problem: ReplayProblem }> {
    const match = MARKER_PATTERN.exec(marker);
    if (match === null) return { problem: "unsigned" };
    const [, keyId = "", expiry = "", signature = ""] = match;
    const key = this.#keys.get(keyId);
    if (key === undefined) return { problem: "unknownKey" };
    if (!await verifyHmac(key, bytesToSign(keyId, expiry, fields), fromBase64(signature)!)) {
      return { problem: "badSignature" };
    }
    return nowMs < Number(expiry) ? { keyId } : { problem: "expired" };
  }
}

/** Encodes each field as a netstring (`<length>:<value>,`), so no text can move between fields. */
function bytesToSign(keyId: string, expiry: string, fields: SignedFields): Uint8Array<ArrayBuffer> {
  const values = [VERSION, keyId, expiry, fields.messageId, fields.traceId, fields.queue];
  return encodeUtf8(values.map((value) => `${encodeUtf8(value).length}:${value},`).join(""));
}

function parseKey(id: string, key: ReplayKey): Uint8Array<ArrayBuffer> {
  const refuse = (reason: string): never => {
    throw new BabelQueueError("invalid_option", `Cannot use the replay key '${id}': ${reason}`);
  };
  if (!KEY_ID_PATTERN.test(id)) refuse("its id must be 1 to 64 letters, digits, '-' or '_'");
  const bytes = typeof key === "string" ? readKey(key, refuse) : key;
  if (!isBytes(bytes)) return refuse("it must be bytes or base64");
  if (bytes.length < MIN_KEY_BYTES) {
    refuse(`it is ${bytes.length} bytes long, but the minimum is ${MIN_KEY_BYTES}`);
  }
  return new Uint8Array(bytes);
}
