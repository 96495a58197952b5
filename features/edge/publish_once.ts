/**
 * Opens a transport, publishes one message and closes the transport.
 *
 * @module
 */

import { systemClock, systemRandom } from "../../core/clock.ts";
import { encodeNew } from "../../core/encode.ts";
import { sanitizeHeaders } from "../../core/headers.ts";
import { warnOnceEach } from "../../core/portable.ts";
import { delayOf, PUBLISH_CHECKS, type PublishOptions } from "../../runtime/api/publish_options.ts";
import { checkOptions } from "../../internal/util/option_checks.ts";
import { withTimeout } from "../../internal/util/time_outs.ts";
import { assertCanDelay, cancelableRefusal } from "../../transports/kit/rules.ts";
import type { Transport } from "../../transports/kit/transport.ts";

const warn = (message: string): void => console.warn(`BabelQueue: ${message}`);
const notPortable = /* @__PURE__ */ warnOnceEach(warn);

/**
 * Publishes one message and waits for the broker's confirmation. It writes the same bytes as
 * `BabelQueue.publish` with a fifth of the bundle, but it has no schemas and no plugins. Warnings go to
 * `console.warn`.
 *
 * @param transport A new transport. This call opens and closes it.
 * @param urn The URN of the message.
 * @param data The payload, a JSON object.
 * @param options As for `BabelQueue.publish`. The queue is `default` and the timeout 30,000 ms, unless set.
 * @returns `meta.id` of the message.
 * @throws {PublishUncertainError} when the message was sent and not confirmed.
 * @throws {BabelQueueError} with the codes of `BabelQueue.publish` when the broker does not have it.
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
  const given = checkOptions(options, PUBLISH_CHECKS);
  const { queue = "default", timeoutMs = 30_000, key, headers } = given;
  if (given.cancelable) throw cancelableRefusal(queue, transport);
  const clock = systemClock;
  const { body, id } = encodeNew(urn, data, { ...given, queue, nowMs: clock.now(), notPortable });
  const message = {
    body,
    delayMs: delayOf(given, clock),
    headers: sanitizeHeaders(headers),
    canonical: true,
    ...(key !== undefined && { key }),
  } as const;
  if (message.delayMs > 0) assertCanDelay(queue, message.delayMs, transport);
  return await withTimeout(timeoutMs, clock, given.signal, async (signal) => {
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
      // An error here must not hide the outcome: the caller would publish the message again.
      await transport.close({ signal }).catch(() => {});
    }
  });
}
