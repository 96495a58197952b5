/**
 * Examines a delivery at its arrival, where its handler, its keys or the mark of a crash decide when it runs.
 *
 * @module
 */

import type { JsonObject } from "../../core/envelope.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import type { Placement } from "../delivery/active_delivery.ts";
import { type Examination, type ExaminationRules, examine, UNREAD } from "../delivery/examine.ts";
import { keyOfDelivery } from "../api/keys.ts";
import type { KeyWatch } from "./key_watch.ts";
import type { Flow, KeyedMessage } from "../api/flow_options.ts";

/** The result of {@linkcode lookEarly}. */
export interface EarlyLook {
  readonly examined: Examination;
  readonly placement: Placement;
}

/** Returns the examination, the batch route and the keys of a delivery. An error of a key function becomes its outcome. */
export function lookEarly(
  delivery: Delivery,
  rules: ExaminationRules & { readonly flow: Flow },
  keys: KeyWatch,
  rateLimits: Flow["rateLimits"] = [],
): EarlyLook {
  const { byKey } = rules.flow;
  let message = UNREAD;
  try {
    const examined = examine(delivery, rules);
    const { next } = examined;
    message = examined.message;
    if (next.kind !== "dispatch") return { examined, placement: {} };
    const { suspect } = next;
    const batchRoute = suspect ? undefined : next.route.batch;
    if (byKey === undefined && rateLimits.length === 0) {
      return { examined, placement: { batchRoute, suspect } };
    }
    const keyed: KeyedMessage = {
      urn: message.urn,
      data: next.body.data as JsonObject,
      headers: Object.freeze(delivery.headers),
      key: keyOfDelivery(delivery),
    };
    const limitKeys = rateLimits.map(({ key }) => key && keys.take(key, keyed, "rateLimit.key"));
    const key = byKey && keys.take(byKey.key ?? ownKey, keyed, "concurrency.key");
    const hasComputedKey = byKey?.key !== undefined;
    const mayBeCancelled = next.route.around !== undefined;
    const checkKeys: Placement["checkKeys"] = (data, decrypted) =>
      keys.compare(
        { byKey, rateLimits },
        { ...keyed, data: data as JsonObject },
        decrypted as JsonObject,
      );
    const placement = {
      key,
      hasComputedKey,
      limitKeys,
      checkKeys,
      mayBeCancelled,
      batchRoute,
      suspect,
    };
    return { examined, placement };
  } catch (error) {
    return { examined: { message, next: { kind: "failed", error }, warnings: [] }, placement: {} };
  }
}

function ownKey({ key }: KeyedMessage): unknown {
  return key ?? null;
}
