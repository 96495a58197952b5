/**
 * Decides for one dead letter where it goes, or why it stays. Contract: C186, C192, C193, C197.
 *
 * @module
 */

import { isBlank } from "../../core/blank.ts";
import { EnvelopeCodec } from "../../core/codec.ts";
import type { DeadLetter, Envelope } from "../../core/envelope.ts";
import { versionGate } from "../../core/version_gate.ts";
import { readEnvelope } from "../../core/reading.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import { homeOf, queueNameOf } from "./home.ts";
import type { ResolvedOptions } from "./options.ts";
import type { RedriveItem, SkipReason } from "./result.ts";
import type { TargetCheck } from "./targets.ts";
import { excessOf } from "../../core/limits.ts";

/**
 * Plans one message. An item without `skipped` is to be published to its `to`.
 *
 * @throws the error of `select`.
 */
export async function plan(
  message: Pick<Delivery, "body" | "schemaVersion" | "undecodable" | "original">,
  from: string,
  { select, toQueue, dryRun, limits }: ResolvedOptions,
  checkTarget: TargetCheck,
): Promise<RedriveItem> {
  const tooLarge = excessOf(message.body, limits) !== null;
  const reading = readEnvelope(tooLarge ? "" : message.body);
  const body = reading.validate();
  const readable = body.status === "ok" && body.versionSupported && !message.undecodable &&
    versionGate(message.schemaVersion) === "pass";
  const stored = readable ? body.envelope() : {};
  const record = (stored["dead_letter"] ?? {}) as Partial<DeadLetter>;
  // The record of a worker is the later one: a copy does not keep the broker's.
  const cause = stored["dead_letter"] ? undefined : message.original?.cause;
  const item: RedriveItem = {
    messageId: readable ? reading.messageId : "",
    traceId: readable ? reading.traceId ?? "" : "",
    urn: readable ? reading.urn : "",
    reason: nonBlank(record.reason) ?? cause?.reason ?? "",
    from,
    to: "",
    redriven: false,
    bypassed: false,
  };
  const skip = (skipped: SkipReason): RedriveItem => ({ ...item, skipped });
  if (!readable) return skip(tooLarge ? "tooLarge" : "unreadable");
  if (item.reason === "poison" && !(select && EnvelopeCodec.accepts(stored))) return skip("poison");
  const recorded = nonBlank(record.original_queue);
  const to = toQueue ??
    (recorded ? queueNameOf(recorded) : homeOf(nonBlank(cause?.queue), reading.metaQueue));
  if (select) {
    // One foreign message without `data` or `meta` must not make every filter throw.
    const envelope = { ...stored, data: body.data ?? {}, meta: body.meta } as unknown as Envelope;
    if (!await select(envelope, record)) return skip("notSelected");
  }
  if (to === null || to === from) return skip("noTarget");
  const hasOnlyExpiredThere = cause?.reason === "expired" && to !== reading.metaQueue;
  const target = toQueue ?? await checkTarget(to, hasOnlyExpiredThere);
  if (target === null) return skip("noTarget");
  return { ...(dryRun ? skip("dryRun") : item), to: target };
}

function nonBlank(value: unknown): string | undefined {
  return typeof value === "string" && !isBlank(value) ? value : undefined;
}
