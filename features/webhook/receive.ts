/**
 * Serves a webhook request. It verifies the signature and the timestamp, refuses a request that it
 * has seen before, runs the handlers, and turns their results into an HTTP response.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { messageOf } from "../../core/thrown.ts";
import { uuid } from "../../core/uuid.ts";
import type { BabelQueue } from "../../runtime/babel_queue.ts";
import { refuseRequest } from "../../internal/util/fetch_request.ts";
import {
  checkOptions,
  duration,
  integer,
  type OptionCheck,
  refuseOption,
} from "../../internal/util/option_checks.ts";
import { isBatch, readBody, splitBody } from "./body.ts";
import {
  PUSH_CHECKS,
  type PushedMessage,
  type PushOptions,
  type PushResult,
  receivePushed,
} from "./messages.ts";
import { readSecrets, readSignatureHeaders, verify } from "./signature.ts";
import { DEFAULT_LIMITS, findExceededLimit } from "../../core/limits.ts";

/**
 * Remembers accepted requests, so that a captured request cannot be replayed. Any store from
 * `@bq/core/idempotency` can be used.
 */
export interface ReplayCache {
  /**
   * Atomically claims a key.
   *
   * @param key Identifies the request.
   * @param token A unique identifier for this claim.
   * @param ttlMs How long the claim lasts.
   * @returns The kind `claimed` if the key was free, and any other kind if it was not.
   */
  claim(
    key: string,
    token: string,
    ttlMs: number,
  ): { readonly kind: string } | Promise<{ readonly kind: string }>;
}

/** Options of {@linkcode receiveWebhook}. */
export interface WebhookOptions extends PushOptions {
  /**
   * At least 24 random bytes in base64, with or without the prefix `whsec_`. To rotate secrets,
   * list several.
   */
  readonly secret: string | readonly string[];
  /**
   * Remembers accepted requests. Create it once, outside the route. If you run several servers,
   * they must share one cache.
   */
  readonly replayCache: ReplayCache;
  /**
   * Maximum difference between the request's timestamp and the client's clock.
   *
   * @default {300000}
   */
  readonly toleranceMs?: number;
  /**
   * Maximum size of the request's body.
   *
   * @default {4194304}
   */
  readonly maxBodyBytes?: number;
}

const OPTION_CHECKS: Readonly<Record<keyof WebhookOptions, OptionCheck>> = {
  ...PUSH_CHECKS,
  // These two are required, so `receiveWebhook` validates them itself, even if they are absent.
  secret: () => {},
  replayCache: () => {},
  toleranceMs: duration(1_000),
  maxBodyBytes: integer(1),
};

/**
 * Handles a signed POST that contains one envelope or a JSON array of messages.
 *
 * The response contains `{ results }`, with one {@linkcode PushResult} per message. A rejected
 * message also has a readable `cause`, which never includes a handler's error. The status is 503 if
 * any message needs a retry, otherwise 422 if any was rejected, and otherwise 200. An invalid
 * request runs no handler, and gets `{ error }` with one of these statuses:
 *
 * - 400: the request is malformed.
 * - 401: the signature or timestamp is wrong.
 * - 405: the method is not POST.
 * - 409: the request was already received.
 * - 413: the body exceeds `maxBodyBytes`, or has too many JSON values.
 *
 * A message without `headers` gets the request's `traceparent` and `tracestate`. A closed client
 * returns `retry` for every message, and explains why in the response's `error`.
 *
 * @param bq The client with the handlers.
 * @param request A Fetch API `Request`, with its body unread. In Hono, pass `c.req.raw`.
 * @param options The secret, the replay cache and the limits.
 * @returns The response for the sender.
 * @throws {BabelQueueError} `invalid_option` for an invalid option, if `request` is not a
 *   `Request`, or if its body is already read.
 * @throws the error of the replay cache or of the request's stream; no handler has run.
 *
 * @example Refuse a request without a signature
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { InMemoryStore } from "@bq/core/idempotency";
 * import { receiveWebhook } from "@bq/core/webhook";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory());
 * const options = { secret: btoa("take 32 random bytes, not these!"), replayCache: new InMemoryStore() };
 * const request = new Request("https://shop.example/webhook", { method: "POST", body: "{}" });
 * assert.equal((await receiveWebhook(bq, request, options)).status, 401);
 * await bq.close();
 * ```
 */
// A webhook is a trust boundary, so replay markers are removed. Contract: C203.
export async function receiveWebhook(
  bq: BabelQueue,
  request: Request,
  options: WebhookOptions,
): Promise<Response> {
  const { secret, replayCache, toleranceMs = 300_000, maxBodyBytes = 4_194_304, ...pushOptions } =
    checkOptions(options, OPTION_CHECKS);
  const keys = readSecrets(secret);
  if (typeof replayCache?.claim !== "function") {
    refuseOption("replayCache", replayCache, "a store from @bq/core/idempotency");
  }
  bq.internals.assertPushable();
  if (!isUsableRequest(request)) refuseRequest("receive the webhook");
  if (request.bodyUsed) {
    const message = "Cannot verify the request: its body has already been read; " +
      "call request.clone() before reading the body, and pass the clone";
    throw new BabelQueueError("invalid_option", message);
  }

  if (request.method !== "POST") return refuse(405, "the method must be POST", { allow: "POST" });
  const signed = readSignatureHeaders(request.headers);
  if (signed === undefined) {
    return refuse(
      401,
      "webhook-id, webhook-timestamp or webhook-signature is missing or malformed",
    );
  }
  const body = await readBody(request, maxBodyBytes);
  if (body === undefined) {
    return refuse(413, `the body is too large; the limit is ${maxBodyBytes} bytes`);
  }
  if (!await verify(signed, body, keys)) return refuse(401, "the signature does not match");
  // Check the time after reading the body, or a slow upload could outlast the replay cache's entry.
  const skewMs = Math.abs(bq.internals.clock.now() - Number(signed.timestamp) * 1_000);
  if (skewMs > toleranceMs) {
    return refuse(
      401,
      `the timestamp differs from the receiver's clock by ${skewMs} ms; ` +
        `the limit is ${toleranceMs} ms`,
    );
  }
  // A timestamp is accepted for `toleranceMs` on either side, so the cache must remember the
  // request for twice that time. The third `toleranceMs` covers clock skew between servers.
  const ttlMs = Math.ceil(3 * toleranceMs);
  const claim = await replayCache.claim(`webhook:${signed.id}.${signed.timestamp}`, uuid(), ttlMs);
  if (claim.kind !== "claimed") {
    return refuse(
      409,
      "a request with the same id and timestamp was already received; sign each retry with a " +
        "new timestamp",
    );
  }

  // A batch is parsed as a whole, so limit its number of JSON values first. The worker then applies
  // the client's limits to each message.
  const maxValues = Math.max(bq.internals.limits.maxValues, DEFAULT_LIMITS.maxValues);
  const limits = { maxBytes: maxBodyBytes, maxValues, maxNesting: Infinity };
  const limitError = isBatch(body) ? findExceededLimit(body, limits) : null;
  if (limitError !== null) return refuse(413, limitError);

  let messages: PushedMessage[];
  try {
    messages = splitBody(body, request.headers);
  } catch (error) {
    return refuse(400, `the batch is malformed: ${messageOf(error)}`);
  }
  const rejectionCauses: string[] = [];
  const results = await receivePushed(
    bq,
    messages,
    pushOptions,
    (index, cause) => rejectionCauses[index] = cause,
  );
  return toResponse(bq, results, rejectionCauses);
}

/**
 * Returns true if the request has the members that `receiveWebhook` reads. `instanceof` would
 * reject the `Request` classes of other realms and of polyfills.
 */
function isUsableRequest(request: Partial<Request> | undefined): boolean {
  if (typeof request?.method !== "string") return false;
  // Any other method is answered with 405, without reading the headers or the body.
  if (request.method !== "POST") return true;
  const { headers, body } = request;
  return typeof headers?.get === "function" && (!body || typeof body.getReader === "function");
}

function refuse(status: number, reason: string, headers: Record<string, string> = {}): Response {
  return Response.json({ error: `Cannot accept the request: ${reason}` }, { status, headers });
}

/** A sender may read only the status, so it is 200 only if every message is finished. */
function toResponse(
  bq: BabelQueue,
  pushResults: readonly PushResult[],
  rejectionCauses: readonly string[],
): Response {
  const results = pushResults.map((result, index) =>
    result.status === "rejected" ? { ...result, cause: rejectionCauses[index] } : result
  );
  const retries = results.filter((result) => result.status === "retry");
  if (retries.length === 0) {
    const hasRejection = results.some(({ status }) => status === "rejected");
    return Response.json({ results }, { status: hasRejection ? 422 : 200 });
  }
  // Wait at least a second, so that a retry with the same id has a new timestamp and is not refused
  // as a replay.
  const waitMs = retries.reduce((max, { delayMs }) => Math.max(max, delayMs), 1_000);
  const headers = { "retry-after": String(Math.ceil(waitMs / 1_000)) };
  return Response.json({ results, error: explainIfClosed(bq) }, { status: 503, headers });
}

/** A closed client runs no handler and emits no event, so only the response can explain the 503. */
function explainIfClosed(bq: BabelQueue): string | undefined {
  const { state } = bq.health();
  if (state !== "closed" && state !== "stopping") return undefined;
  return `Cannot handle all messages: the receiver's client is ${state}; ` +
    "await receiveWebhook() before calling close(), and keep the client open " +
    "if later requests use it";
}
