/**
 * Builds the message that returns to a worker once the parts that it has created have ended. It is
 * made from the received bytes, so encrypted fields stay encrypted, and numbers keep their digits.
 *
 * @module
 */

import { PARTS_MEMBER } from "../../core/contract.ts";
import { reemit, resetWithMetaLast } from "../../core/splice.ts";
import type { MessageContext } from "../../runtime/api/context.ts";
import type { Link } from "../companion/link.ts";
import { copyOfDelivery, type Timer } from "../companion/timers/timer.ts";
import { withMeta } from "../companion/timers/with_meta.ts";

/** Returns a copy of the running message, with no attempts and with the `seed` of its parts. */
export function copyAsParent(ctx: MessageContext, seed: string, link: Link): Timer["message"] {
  const copy = copyOfDelivery(ctx.delivery, ctx.queue, link.host.transport.forCompanion);
  const isCanonical = ctx["~extendedMeta"] === undefined;
  // A message without a trace id, which is never canonical, gets the one that its parts have.
  const body = isCanonical
    ? reemit(copy.body, { attempts: 0, canonical: true })
    : resetWithMetaLast(copy.body, ctx.traceIdIsNew ? ctx.traceId : undefined);
  return {
    ...copy,
    body: withMeta(body, PARTS_MEMBER, seed),
    // A broker that detects duplicates has already seen this `meta.id`.
    timer: { ...copy.timer, writeId: link.writer.nextId() },
  };
}
