/**
 * Signs and verifies requests in the Standard Webhooks format: HMAC-SHA-256 over
 * `<id>.<timestamp>.<body>`. Most languages have a library for that format.
 *
 * `webhook-signature` is `v1,` followed by the HMAC in base64. Multiple signatures are separated by
 * spaces.
 *
 * @module
 */

import { isBytes } from "../../core/bytes.ts";
import { fromBase64, toBase64Text } from "../../core/base64.ts";
import { systemClock } from "../../core/clock.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { signHmac, verifyHmac } from "../../core/hmac.ts";
import { encodeUtf8 } from "../../core/text.ts";
import { uuid } from "../../core/uuid.ts";
import { checkOptions, duration, refuseOption } from "../../internal/util/option_checks.ts";
import { readKey } from "../../internal/util/key_text.ts";
import { unwrap } from "../../internal/util/typed_text.ts";

type Bytes = Uint8Array<ArrayBuffer>;

/** Options of {@linkcode signWebhook}. */
export interface SignWebhookOptions {
  /**
   * At least 24 random bytes in base64, with or without the prefix `whsec_`. If you pass a list,
   * the request gets one signature per secret.
   */
  readonly secret: string | readonly string[];
  /**
   * The request's id: 1 to 255 visible ASCII characters, without a dot.
   *
   * @default {a new UUID}
   */
  readonly id?: string;
  /**
   * The time of signing, in Unix milliseconds.
   *
   * @default {now}
   */
  readonly nowMs?: number;
}

export interface SignatureHeaders {
  readonly id: string;
  /** Unix seconds, as the sender wrote them. */
  readonly timestamp: string;
  readonly signatures: readonly Bytes[];
}

const MIN_SECRET_BYTES = 24;
/** Each signature costs an HMAC of the body, so entries beyond this number are ignored. */
const MAX_SIGNATURES = 8;
/** Visible ASCII except `.`, so that the signed text splits into id, time and body in one way. */
const ID_PATTERN = /^[!-\-/-~]{1,255}$/;
const VERSION_PREFIX = "v1,";

/**
 * Signs the body of a request for `receiveWebhook`. Sign again for each retry, because the receiver
 * accepts a signature only once.
 *
 * @param body The body, exactly as you send it.
 * @param options The secret, and optionally the request's id and time.
 * @returns The headers `webhook-id`, `webhook-timestamp` and `webhook-signature`.
 * @throws {BabelQueueError} `invalid_option`; the message never contains the secret.
 *
 * @example Sign with the old and the new secret
 * ```ts
 * import { signWebhook } from "@bq/core/webhook";
 * import assert from "node:assert/strict";
 *
 * const secret = [btoa("the old secret, 24 bytes"), btoa("the new secret, 24 bytes")];
 * const headers = await signWebhook("[]", { secret });
 * assert.equal(headers["webhook-signature"]?.split(" ").length, 2);
 * ```
 */
export async function signWebhook(
  body: Uint8Array | string,
  options: SignWebhookOptions,
): Promise<Record<string, string>> {
  const { secret, id = uuid(), nowMs = systemClock.now() } = checkOptions(options, {
    secret: () => {}, // Validated by `readSecrets`, whose errors never print a secret.
    id: (name, value) => {
      if (typeof value !== "string" || !ID_PATTERN.test(value)) {
        refuseOption(name, value, "1 to 255 visible ASCII characters, without a dot");
      }
    },
    nowMs: duration(0),
  });
  if (typeof body !== "string" && !isBytes(body)) {
    refuseOption("body", body, "a string or a Uint8Array, exactly as you send it");
  }
  const timestamp = String(Math.floor(nowMs / 1_000));
  const content = bytesToSign(id, timestamp, typeof body === "string" ? encodeUtf8(body) : body);
  const signatures = await Promise.all(readSecrets(secret).map((key) => signHmac(key, content)));
  return {
    "webhook-id": id,
    "webhook-timestamp": timestamp,
    "webhook-signature": signatures.map((bytes) => VERSION_PREFIX + toBase64Text(bytes)).join(" "),
  };
}

/** Decodes the `secret` option into keys. Its errors never contain a secret. */
export function readSecrets(option: unknown): Bytes[] {
  const secrets: unknown[] = Array.isArray(option) && option.length > 0 ? option : [option];
  const refuse = (reason: string): never => {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot use option 'secret': ${reason}. The secret must be at least ${MIN_SECRET_BYTES} ` +
        "bytes, encoded as base64; generate one with 'openssl rand -base64 32'",
    );
  };
  return secrets.map((secret) => {
    if (typeof secret !== "string") return refuse(`it is ${secret ? "not a string" : "missing"}`);
    const key = readKey(unwrap(secret).replace(/^whsec_/, ""), refuse);
    return key.length >= MIN_SECRET_BYTES ? key : refuse(`it has ${key.length} bytes`);
  });
}

/**
 * Parses the signature headers, named either `webhook-*` as in the standard or `svix-*`. Returns
 * undefined if a header is missing or malformed.
 */
export function readSignatureHeaders(headers: Headers): SignatureHeaders | undefined {
  const prefix = headers.has("webhook-signature") ? "webhook" : "svix";
  const id = headers.get(`${prefix}-id`) ?? "";
  const timestamp = headers.get(`${prefix}-timestamp`) ?? "";
  const signatures = (headers.get(`${prefix}-signature`) ?? "").split(" ", MAX_SIGNATURES)
    .filter((entry) => entry.startsWith(VERSION_PREFIX))
    .map((entry) => fromBase64(entry.slice(VERSION_PREFIX.length)))
    .filter((bytes) => bytes !== null);
  const isValid = ID_PATTERN.test(id) && /^\d{1,15}$/.test(timestamp) && signatures.length > 0;
  return isValid ? { id, timestamp, signatures } : undefined;
}

/** Returns true if any of the signatures was created with any of the keys. */
export async function verify(
  { id, timestamp, signatures }: SignatureHeaders,
  body: Uint8Array,
  keys: readonly Bytes[],
): Promise<boolean> {
  const content = bytesToSign(id, timestamp, body);
  for (const key of keys) {
    for (const signature of signatures) if (await verifyHmac(key, content, signature)) return true;
  }
  return false;
}

function bytesToSign(id: string, timestamp: string, body: Uint8Array): Bytes {
  const prefix = encodeUtf8(`${id}.${timestamp}.`);
  const content = new Uint8Array(prefix.length + body.length);
  content.set(prefix);
  content.set(body, prefix.length);
  return content;
}
