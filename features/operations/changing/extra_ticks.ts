/**
 * Sends an extra tick of a schedule: a copy of the one that waits, as a new message.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import { uuid } from "../../../core/uuid.ts";
import { tickIn, tickMeta } from "../../../internal/util/tick_meta.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import type { Outgoing } from "../../../transports/kit/transport.ts";
import { linkOf } from "../../companion/admin.ts";
import { decodeTimer, DUE_MEMBER } from "../../companion/timers/timer.ts";
import { type ListedTimer, scheduleNames } from "../../companion/timer_changes.ts";
import type { Source } from "../../redrive/source.ts";
import { withPatch } from "./edit_data.ts";

/** Sends one for each of these ticks of one target, and returns an error for each that has failed. */
export async function sendExtraTicks(
  bq: BabelQueue,
  ticks: readonly ListedTimer[],
  source: Source,
): Promise<Error[]> {
  if (ticks.length === 0) return [];
  const messages: Outgoing[] = [];
  let names: ReadonlyMap<string, string> | undefined;
  for (const { record } of ticks) {
    const { body, headers: stored = {}, key } = decodeTimer(record.data).message;
    const text = new TextDecoder().decode(body);
    const tick = tickIn(orUndefined(() => JSON.parse(text).meta));
    // A tick that release 0.5.0 has stored does not name its schedule.
    const name = tick?.name ?? (names ??= await scheduleNames(await linkOf(bq))).get(record.id);
    const [id, nowMs] = [uuid(), Math.floor(source.clock.now())];
    const meta = {
      id,
      created_at: nowMs,
      [DUE_MEMBER]: nowMs,
      ...(name !== undefined && tickMeta(name, id, tick?.overlap && "wait")),
    };
    const { traceparent: _parent, tracestate: _state, ...headers } = stored;
    // The payload has passed the publish plugins and may be encrypted, so it keeps its bytes.
    messages.push({
      body: withPatch(text, { trace_id: uuid(), meta }),
      headers,
      ...(key !== undefined && { key }),
    });
  }
  const outcomes = await source.publish(ticks[0]!.target, messages);
  return outcomes.flatMap((outcome) => "error" in outcome ? [outcome.error] : []);
}
