/**
 * Decides which queue a dead letter is redriven to, or why it is skipped. It is skipped if a worker
 * could not read it, if the user's `select` filter rejects it, or if it has no usable target. A
 * _poison_ message (one recorded as an invalid envelope) is also skipped, unless it is in fact
 * valid and `select` chooses it. Contract: C186, C192, C193, C197.
 *
 * @module
 */

import { isBlank } from "../../core/blank.ts";
import { EnvelopeCodec } from "../../core/codec.ts";
import type { DeadLetter, Envelope } from "../../core/envelope.ts";
import { versionGate } from "../../core/version_gate.ts";
import { readEnvelope } from "../../core/reading.ts";
import { metaForHandler, readForHandler } from "../../runtime/delivery/long_integers.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import { queueNameOf, resolveOriginQueue } from "./home.ts";
import type { ResolvedOptions } from "./options.ts";
import type { RedriveItem, SkipReason } from "./result.ts";
import type { TargetCheck } from "./targets.ts";
import { findLimitOfRecord } from "../../core/stored_limits.ts";

/**
 * Plans one message of the dead-letter queue `from`. Unless the result has `skipped`, the caller
 * should publish the message to the result's `to`.
 *
 * @throws the error of `select`.
 */
export async function plan(
  message: Pick<Delivery, "body" | "schemaVersion" | "undecodable" | "original">,
  from: string,
  { select, toQueue, dryRun, limits }: ResolvedOptions,
  checkTarget: TargetCheck,
): Promise<RedriveItem> {
  const isTooLarge = findLimitOfRecord(message.body, limits) !== null;
  // An oversized body must not be parsed, so an empty one stands in for it.
  const reader = readEnvelope(isTooLarge ? "" : message.body);
  const body = reader.validate();
  const isReadable = body.status === "ok" && body.versionSupported && !message.undecodable &&
    versionGate(message.schemaVersion) === "pass";
  const stored = isReadable ? body.envelope() : {};
  const deadLetter = (stored["dead_letter"] ?? {}) as Partial<DeadLetter>;
  // A worker's `dead_letter` field takes precedence over the broker's cause. It is the more recent
  // of the two, because a copy does not keep the broker's cause.
  const brokerCause = stored["dead_letter"] ? undefined : message.original?.cause;
  const item: RedriveItem = {
    messageId: isReadable ? reader.messageId : "",
    traceId: isReadable ? reader.traceId ?? "" : "",
    urn: isReadable ? reader.urn : "",
    reason: nonBlank(deadLetter.reason) ?? brokerCause?.reason ?? "",
    from,
    to: "",
    redriven: false,
    bypassed: false,
  };
  const skip = (skipped: SkipReason): RedriveItem => ({ ...item, skipped });
  if (!isReadable) return skip(isTooLarge ? "tooLarge" : "unreadable");
  if (item.reason === "poison" && !(select && EnvelopeCodec.accepts(stored))) return skip("poison");
  const recordedQueue = nonBlank(deadLetter.original_queue);
  const to = toQueue ??
    (recordedQueue
      ? queueNameOf(recordedQueue)
      : resolveOriginQueue(nonBlank(brokerCause?.queue), reader.metaQueue));
  if (select) {
    // A rounded id could select another customer's message, so read integers as a handler does.
    const { data } = readForHandler(message.body, undefined, body);
    const meta = metaForHandler(message.body, undefined, body);
    // Fill in `data` and `meta`, so that one foreign message without them cannot make every
    // filter throw.
    const envelope = { ...stored, data: data ?? {}, meta } as unknown as Envelope;
    if (!await select(envelope, deadLetter)) return skip("notSelected");
  }
  if (to === null || to === from) return skip("noTarget");
  const isForeign = nonBlank(deadLetter.lang) !== undefined && deadLetter.lang !== "node";
  const checkedTarget = toQueue ?? await checkTarget(to, {
    mayBeTemporaryQueue: brokerCause?.reason === "expired" && to !== reader.metaQueue,
    mayBeProducersQueue: isForeign && to === reader.metaQueue,
  });
  if (checkedTarget === null) return skip("noTarget");
  return { ...(dryRun ? skip("dryRun") : item), to: checkedTarget };
}

function nonBlank(value: unknown): string | undefined {
  return typeof value === "string" && !isBlank(value) ? value : undefined;
}
