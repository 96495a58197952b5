/**
 * Decodes a delivery as soon as it arrives, instead of when its handler starts.
 *
 * The worker does this when it needs the delivery's _placement_, the facts that decide when it may
 * start: its keys for `concurrency` and the rate limits, its costs, its batch handler, and whether it is a
 * _suspect_, a message that may have crashed a worker.
 *
 * @module
 */

import type { JsonObject } from "../../core/envelope.ts";
import type { KeyCheck } from "../../internal/util/clear_keys.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import type { Placement } from "../delivery/active_delivery.ts";
import { type Examination, type ExaminationRules, examine, UNREAD } from "../delivery/examine.ts";
import { keyOfDelivery } from "../api/keys.ts";
import type { KeyWatch } from "./key_watch.ts";
import { computeCost } from "../limits/message_cost.ts";
import type { Flow, KeyedMessage } from "../api/flow_options.ts";

export interface ArrivalExamination {
  readonly examined: Examination;
  readonly placement: Placement;
}

/** Examines a delivery and finds its placement. If a key or cost function throws, the delivery fails. */
export function examineOnArrival(
  delivery: Delivery,
  rules: ExaminationRules & { readonly flow: Flow },
  keyWatch: KeyWatch,
  rateLimits: Flow["rateLimits"] = [],
): ArrivalExamination {
  const { byKey } = rules.flow;
  let message = UNREAD;
  try {
    const examination = examine(delivery, rules);
    const { next } = examination;
    message = examination.message;
    if (next.kind !== "dispatch") return { examined: examination, placement: {} };
    const { suspect } = next;
    // A suspect must run apart from other messages, so it joins no batch.
    const batchRoute = suspect ? undefined : next.route.batch;
    if (byKey === undefined && rateLimits.length === 0) {
      return { examined: examination, placement: { batchRoute, suspect } };
    }
    const keyedMessage: KeyedMessage = {
      urn: message.urn,
      data: next.body.data as JsonObject,
      headers: Object.freeze(delivery.headers),
      key: keyOfDelivery(delivery),
    };
    const limitKeys = rateLimits.map(({ key: keyFunction }) =>
      keyFunction && keyWatch.computeKey(keyFunction, keyedMessage, "rateLimit.key")
    );
    const limitCosts = rateLimits.some(({ cost }) => cost)
      // A limit does not apply to a message without its key, which may lack the cost's field too.
      ? rateLimits.map((limit, index) =>
        limit.key && limitKeys[index] === undefined ? 0 : computeCost(limit, keyedMessage)
      )
      : undefined;
    const concurrencyKey = byKey &&
      keyWatch.computeKey(byKey.key ?? publishedKey, keyedMessage, "concurrency.key");
    const hasComputedKey = byKey?.key !== undefined;
    // Only a job's route has the middleware `around`, and a job can be cancelled.
    const mayBeCancelled = next.route.around !== undefined;
    const placement = {
      key: concurrencyKey,
      hasComputedKey,
      limitKeys,
      limitCosts,
      checkKeys: createKeyCheck(keyWatch, byKey, rateLimits, keyedMessage),
      mayBeCancelled,
      batchRoute,
      suspect,
    };
    return { examined: examination, placement };
  } catch (error) {
    return { examined: { message, next: { kind: "failed", error }, warnings: [] }, placement: {} };
  }
}

/** The check outlives the message's run, so it must not keep the payload in memory. */
function createKeyCheck(
  keyWatch: KeyWatch,
  byKey: Flow["byKey"],
  rateLimits: Flow["rateLimits"],
  { data: _payload, ...fields }: KeyedMessage,
): KeyCheck {
  return (data, decrypted, listFields) =>
    keyWatch.compare(
      { byKey, rateLimits },
      { ...fields, data: data as JsonObject },
      decrypted,
      listFields,
    );
}

function publishedKey({ key }: KeyedMessage): unknown {
  // Null means "no key" on purpose, whereas undefined would make `KeyWatch` warn.
  return key ?? null;
}
