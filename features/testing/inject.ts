/**
 * `inject` publishes arbitrary bytes, so that a test can send bodies that `publish` never would.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import type { BabelQueue } from "../../runtime/babel_queue.ts";
import type { Outgoing, Transport } from "../../transports/kit/transport.ts";

/** Options of {@linkcode inject}. */
export interface InjectOptions {
  /**
   * The message's headers.
   *
   * @default {undefined}
   */
  readonly headers?: Readonly<Record<string, string>>;
  /**
   * How long the message waits before its first delivery.
   *
   * @default {0}
   */
  readonly delayMs?: number;
  /**
   * The message's key, on brokers that support keys.
   *
   * @default {undefined}
   */
  readonly key?: string | Uint8Array | null;
}

/**
 * Puts raw bytes on a queue, to test what another SDK, an older version or an attacker could send.
 *
 * @param target A `BabelQueue`, or an open transport.
 * @param queue The queue's name.
 * @param body The bytes, or a string that is sent as UTF-8.
 * @param options Headers, delay and key.
 * @throws {BabelQueueError} if the publish fails.
 *
 * @example Send a body that must not reach any handler
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { inject, recorder } from "@bq/core/testing";
 * import assert from "node:assert/strict";
 *
 * const seen = recorder();
 * const bq = new BabelQueue(memory(), { queue: "orders", onEvent: seen });
 * await inject(bq, "orders", "not json");
 * await bq.consume({ waitMs: 0 });
 * await bq.close();
 * assert.equal(seen.of("poison").length, 1);
 * ```
 */
export async function inject(
  target: BabelQueue | Transport,
  queue: string,
  body: Uint8Array | string,
  options: InjectOptions = {},
): Promise<void> {
  const bytes = typeof body === "string" ? new TextEncoder().encode(body) : body;
  if ("publishRaw" in target) return await target.publishRaw(queue, bytes, options);
  const outgoing: Outgoing = { body: bytes, ...options };
  const [outcome] = await target.publish(queue, [outgoing]);
  if (outcome === undefined) {
    throw new BabelQueueError(
      "publish_failed",
      `Cannot inject a message into '${queue}': the transport's publish() returned no outcome`,
    );
  }
  if (outcome.status !== "confirmed") throw outcome.error;
}
