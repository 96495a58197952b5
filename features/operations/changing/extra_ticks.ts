/**
 * Runs a schedule on demand. A _tick_ is the message that a schedule publishes each time it is due,
 * and the next tick waits as a timer. `timer_writers.ts` calls this to publish a copy of that tick
 * with a new id, trace and time. The timer itself is left alone.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import { uuid } from "../../../core/uuid.ts";
import { tickIn, tickMeta } from "../../../internal/util/tick_meta.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import type { Outgoing } from "../../../transports/kit/transport.ts";
import { linkOf } from "../../companion/admin.ts";
import { recordManualRun, scheduleNames } from "../../companion/schedule_ticks.ts";
import { decodeTimer, DUE_MEMBER } from "../../companion/timers/timer.ts";
import type { ListedTimer } from "../../companion/timer_changes.ts";
import type { Source } from "../../redrive/source.ts";
import { withPatch } from "./edit_data.ts";

/** Publishes a copy of each tick, and returns the errors. All must have the same target queue. */
export async function sendExtraTicks(
  bq: BabelQueue,
  ticks: readonly ListedTimer[],
  source: Source,
): Promise<Error[]> {
  if (ticks.length === 0) return [];
  const messages: Outgoing[] = [];
  const names: (string | undefined)[] = [];
  let nameById: ReadonlyMap<string, string> | undefined;
  for (const { record } of ticks) {
    const { body, headers: storedHeaders = {}, key } = decodeTimer(record.data).message;
    const bodyText = new TextDecoder().decode(body);
    const tick = tickIn(orUndefined(() => JSON.parse(bodyText).meta));
    // Ticks stored by release 0.5.0 do not include their schedule's name, so look it up.
    const name = tick?.name ?? (nameById ??= await scheduleNames(await linkOf(bq))).get(record.id);
    names.push(name);
    const id = uuid();
    const nowMs = Math.floor(source.clock.now());
    const meta = {
      id,
      created_at: nowMs,
      [DUE_MEMBER]: nowMs,
      // If the schedule forbids overlapping runs, the extra tick waits instead of being skipped.
      ...(name !== undefined && tickMeta(name, id, tick?.overlap && "wait")),
    };
    // The copy starts a new trace, so remove the stored trace context.
    const { traceparent: _parent, tracestate: _state, ...headers } = storedHeaders;
    // The publish plugins have already run and may have encrypted the payload, so keep its bytes.
    messages.push({
      body: withPatch(bodyText, { trace_id: uuid(), meta }),
      headers,
      ...(key !== undefined && { key }),
    });
  }
  const outcomes = await source.publish(ticks[0]!.target, messages);
  const link = await linkOf(bq);
  const sentAtMs = Math.floor(source.clock.now());
  const sentNames = names.filter((name, index): name is string =>
    name !== undefined && !("error" in outcomes[index]!)
  );
  await Promise.all(sentNames.map((name) => recordManualRun(link, name, sentAtMs)));
  return outcomes.flatMap((outcome) => "error" in outcome ? [outcome.error] : []);
}
