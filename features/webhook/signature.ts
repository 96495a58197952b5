/**
 * Signs and verifies requests in the format of Standard Webhooks: HMAC-SHA-256 over
 * `<id>.<timestamp>.<body>`. Most languages have a library for that format.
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
   * At least 24 random bytes in base64, with or without the prefix `whsec_`. With a list, each
   * secret adds a signature.
   */
  readonly secret: string | readonly string[];
  /**
   * The id of the request: 1 to 255 visible ASCII characters, without a dot.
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

/** The signature headers of a request. */
export interface Signed {
  readonly id: string;
  /** Unix seconds, as the sender wrote them. */
  readonly timestamp: string;
  readonly signatures: readonly Bytes[];
}

const MIN_SECRET_BYTES = 24;
/** Each signature costs one HMAC of the body, so a sender may not choose their number. */
const MAX_SIGNATURES = 8;
/** With a dot in the id, one signed text could be split into another id, time and body. */
const ID = /^[!-\-/-~]{1,255}$/;
const VERSION = "v1,";

/**
 * Signs the body of a request for `receiveWebhook`. Sign again for each retry, because the receiver
 * accepts a signature only once.
 *
 * @param body The body, exactly as you send it.
 * @param options The secret.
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
    secret: () => {},
    id: (name, value) => {
      if (typeof value !== "string" || !ID.test(value)) {
        refuseOption(name, value, "1 to 255 visible ASCII characters, without a dot");
      }
    },
    nowMs: duration(0),
  });
  if (typeof body !== "string" && !isBytes(body)) {
    refuseOption("body", body, "a string or a Uint8Array, exactly as you send it");
  }
  const timestamp = String(Math.floor(nowMs / 1_000));
  const content = contentOf(id, timestamp, typeof body === "string" ? encodeUtf8(body) : body);
  const signatures = await Promise.all(readSecrets(secret).map((key) => signHmac(key, content)));
  return {
    "webhook-id": id,
    "webhook-timestamp": timestamp,
    "webhook-signature": signatures.map((bytes) => VERSION + toBase64Text(bytes)).join(" "),
  };
}

/** Decodes the option `secret` into keys. The error never contains a secret. */
export function readSecrets(option: unknown): Bytes[] {
  const secrets: unknown[] = Array.isArray(option) && option.length > 0 ? option : [option];
  const refuse = (why: string): never => {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot use option 'secret': ${why}; it must be at least ${MIN_SECRET_BYTES} bytes in base64; ` +
        "'openssl rand -base64 32' makes one",
    );
  };
  return secrets.map((secret) => {
    if (typeof secret !== "string") return refuse(`it is ${secret ? "no string" : "missing"}`);
    const key = readKey(unwrap(secret).replace(/^whsec_/, ""), refuse);
    return key.length >= MIN_SECRET_BYTES ? key : refuse(`it has ${key.length} bytes`);
  });
}

/**
 * Reads the signature headers, under the names of the standard or those of Svix. Returns undefined when one
 * is missing or malformed.
 */
export function readSigned(headers: Headers): Signed | undefined {
  const prefix = headers.has("webhook-signature") ? "webhook" : "svix";
  const id = headers.get(`${prefix}-id`) ?? "";
  const timestamp = headers.get(`${prefix}-timestamp`) ?? "";
  const signatures = (headers.get(`${prefix}-signature`) ?? "").split(" ", MAX_SIGNATURES)
    .filter((entry) => entry.startsWith(VERSION))
    .map((entry) => fromBase64(entry.slice(VERSION.length)))
    .filter((bytes) => bytes !== null);
  const complete = ID.test(id) && /^\d{1,15}$/.test(timestamp) && signatures.length > 0;
  return complete ? { id, timestamp, signatures } : undefined;
}

/** Returns true when one of the keys made one of the signatures. */
export async function verify(
  { id, timestamp, signatures }: Signed,
  body: Uint8Array,
  keys: readonly Bytes[],
): Promise<boolean> {
  const content = contentOf(id, timestamp, body);
  for (const key of keys) {
    for (const signature of signatures) if (await verifyHmac(key, content, signature)) return true;
  }
  return false;
}

function contentOf(id: string, timestamp: string, body: Uint8Array): Bytes {
  const head = encodeUtf8(`${id}.${timestamp}.`);
  const content = new Uint8Array(head.length + body.length);
  content.set(head);
  content.set(body, head.length);
  return content;
}
