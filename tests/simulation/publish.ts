/**
 * Implements `publish` for the simulated transport, with random faults for the whole call and for
 * each message.
 *
 * @module
 */

import { ConnectionError } from "../../core/errors.ts";
import type { Outgoing, PublishOutcome, SignalOptions } from "../../transports/kit/transport.ts";
import { createStored } from "./broker.ts";
import { LATE_MS, type Line } from "./line.ts";
import { serialOf } from "./message.ts";
import type { Host } from "./simulated_broker.ts";

/** On a raw publish, this header simulates broker metadata with an unsupported schema version. */
export const GATE_HEADER = "x-schema-version";

/** What the broker does with a message. `mute` stores it and `loses` does not; neither confirms. */
type BrokerReaction = "stores" | "refuses" | "mute" | "loses";

/** Publishes a batch, and returns an outcome for each message. Rejects only if nothing was sent. */
export async function publish(
  { simulated }: Host,
  line: Line,
  queue: string,
  messages: readonly Outgoing[],
  { signal }: SignalOptions,
): Promise<readonly PublishOutcome[]> {
  const { faults, chance, broker } = simulated;
  if (faults.strikes("publish rejects")) throw new ConnectionError("nothing was sent");
  if (!line.up) throw new ConnectionError("the connection is down");
  if (signal?.aborted) throw new Error("called off before anything was sent");
  const error = new Error("the broker did not say");
  const reactions = messages.map((): BrokerReaction => {
    if (faults.strikes("publish fails")) return "refuses";
    if (!faults.strikes("publish uncertain")) return "stores";
    return chance.hits(0.5) ? "mute" : "loses";
  });
  // A deaf call ignores both a broken connection and the abort signal.
  const deaf = chance.hits(0.3);
  const reply = line.roundTrip(() => {
    messages.forEach(({ body, headers, delayMs }, i) => {
      const message = simulated.messages.get(serialOf(body));
      if (message === undefined || reactions[i] === "refuses" || reactions[i] === "loses") return;
      const gated = headers !== undefined && Object.hasOwn(headers, GATE_HEADER);
      broker.put(createStored(message, queue, body.slice(), { gated }), delayMs ?? 0);
    });
  }, {
    deaf,
    ...(faults.strikes("publish hangs")
      ? { hangs: chance.pick(["before", "after"] as const) }
      : {}),
    ...(faults.strikes("publish late") ? { lateMs: chance.pick(LATE_MS) } : {}),
  });
  const outcomes = reply.then(
    () => reactions.map((reaction) => toPublishOutcome(reaction, error)),
    (cause) => messages.map((): PublishOutcome => ({ status: "uncertain", error: cause })),
  );
  if (deaf || signal === undefined) return await outcomes;
  return await Promise.race([
    outcomes,
    new Promise<PublishOutcome[]>((resolve) => {
      const onAbort = (): void => resolve(messages.map(() => ({ status: "uncertain", error })));
      signal.addEventListener("abort", onAbort, { once: true });
    }),
  ]);
}

function toPublishOutcome(reaction: BrokerReaction, error: Error): PublishOutcome {
  if (reaction === "stores") return { status: "confirmed" };
  return { status: reaction === "refuses" ? "failed" : "uncertain", error };
}
