/**
 * Publishes one message without a client, for edge functions in which bundle size matters.
 *
 * @module
 */

import { systemClock, systemRandom } from "../../core/clock.ts";
import { encodeNew } from "../../core/encode.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { sanitizeHeaders } from "../../core/headers.ts";
import { assertWithinLimits, DEFAULT_LIMITS } from "../../core/limits.ts";
import { warnOnceEach } from "../../core/portable.ts";
import { checkLoneSurrogates } from "../../core/surrogate_check.ts";
import {
  PUBLISH_CHECKS,
  type PublishOptions,
  resolveDelayMs,
} from "../../runtime/api/publish_options.ts";
import { checkOptions } from "../../internal/util/option_checks.ts";
import { withTimeout } from "../../internal/util/timeouts.ts";
import { assertCanDelay, cancelableUnsupportedError } from "../../transports/kit/rules.ts";
import type { Transport } from "../../transports/kit/transport.ts";

const warn = (message: string): void => console.warn(`BabelQueue: ${message}`);
/** Warns once per kind of payload value that is not portable, such as deep nesting. */
const warnNotPortable = /* @__PURE__ */ warnOnceEach(warn);

/**
 * Publishes one message and waits for the broker's confirmation. It writes the same bytes as
 * `BabelQueue.publish` at a fifth of the bundle size, but supports neither schemas nor plugins.
 * Warnings go to `console.warn`.
 *
 * @param transport A new transport. This call opens and closes it.
 * @param urn The URN that names the message's type. For a definition, use `BabelPublisher`.
 * @param data The payload, a JSON object.
 * @param options As for `BabelQueue.publish`. `queue` defaults to `default`, and `timeoutMs` to
 *   30,000.
 * @returns The message's `meta.id`.
 * @throws {PublishUncertainError} if the message was sent but not confirmed.
 * @throws {BabelQueueError} with the codes of `BabelQueue.publish`, if it was not published.
 *
 * @example Publish one message
 * ```ts
 * import { memory } from "@bq/core";
 * import { publishOnce } from "@bq/core/edge";
 * import assert from "node:assert/strict";
 *
 * const id = await publishOnce(memory(), "urn:babel:orders:created", { order_id: 1042 }, { queue: "orders" });
 * assert.equal(id.length, 36);
 * ```
 */
export async function publishOnce(
  transport: Transport,
  urn: string,
  data: object,
  options: PublishOptions = {},
): Promise<string> {
  if (typeof urn === "object" && urn !== null) {
    // Its `urn` alone would skip the schema and the queue, and send marked fields in clear text.
    throw new BabelQueueError(
      "invalid_option",
      "Cannot publish a message definition with publishOnce, which applies no schema or plugin: " +
        "use BabelPublisher instead",
    );
  }
  const checkedOptions = checkOptions(options, PUBLISH_CHECKS);
  const { queue = "default", timeoutMs = 30_000, key, headers } = checkedOptions;
  if (checkedOptions.cancelable) throw cancelableUnsupportedError(queue, transport);
  const clock = systemClock;
  const { body, id, hasLoneSurrogate } = encodeNew(urn, data, {
    ...checkedOptions,
    queue,
    nowMs: clock.now(),
    notPortable: warnNotPortable,
  });
  const message = {
    body,
    delayMs: resolveDelayMs(checkedOptions, clock),
    headers: sanitizeHeaders(headers),
    canonical: true, // Tells the transport that this library encoded the body.
    ...(key !== undefined && { key }),
  } as const;
  assertWithinLimits(queue, body, DEFAULT_LIMITS);
  if (hasLoneSurrogate) checkLoneSurrogates(body, warnNotPortable);
  if (headers) transport.checkHeaders?.(queue, message.headers);
  if (message.delayMs > 0) assertCanDelay(queue, message.delayMs, transport);
  return await withTimeout(timeoutMs, clock, checkedOptions.signal, async (signal) => {
    await transport.open({
      clock,
      random: systemRandom,
      bytes: (length) => crypto.getRandomValues(new Uint8Array(length)),
      emit: (event) => event.type === "warning" && warn(event.message),
    }, { signal });
    try {
      const outcome = (await transport.publish(queue, [message], { signal }))[0]!;
      if (outcome.status !== "confirmed") throw outcome.error;
      return id;
    } finally {
      // A failed close must not hide the outcome, or the caller would publish the message again.
      await transport.close({ signal }).catch(() => {});
    }
  });
}
