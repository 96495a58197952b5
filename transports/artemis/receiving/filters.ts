/**
 * Detects queue filters that may match a message but not its _copy_, which is republished for a
 * retry, a deferral or a move. Artemis confirms and then discards a copy that does not match, even
 * if it is sent directly to `address::queue`.
 *
 * A filter is an SQL-like expression over a message's fields, in which `m.` marks an annotation.
 * It is only scanned for field names, and not parsed.
 *
 * A copy keeps the original's typed properties, priority, group, ids and timestamp. It is always
 * durable, and has its own `AMQSize`, `AMQAddress`, `bq_attempts`, `bq_delay` and replay marker. It
 * loses `JMSXUserID` and the broker's `_AMQ_` properties, and also its expiry if it is stored in
 * the companion or dead-lettered. It gains any wire contract field that the original is missing.
 *
 * @module
 */

import { ConnectionError, isBytes, type TransportContext } from "@bq/core/transport";
import type { AmqpOutgoing } from "../client.ts";
import type { CopyTarget, CopyTargets } from "./copy_targets.ts";

/** A string literal, a quoted name or a plain name. */
const TOKEN = /'[^']*'|"[^"]*"|[\p{L}_$][\p{L}\d_$]*/gu;

/** Fields that the broker sets and a copy normally loses. A copy keeps its group (`GROUP_`). */
const BROKER_FIELDS = /^(_{1,2}AMQ_(?!GROUP_)|m\.x-opt-(ORIG-|ACTUAL-EXPIRY))/;

/** Fields that a copy changes or loses. */
const CHANGED_FIELDS: readonly RegExp[] = [
  /^(AMQSize|AMQExpiration|AMQAddress|JMSXUserID|bq_attempts|bq_delay|bq[-_]replay[-_]bypass)$/,
  /^m\.x-opt-(delivery-|routing-type$)/,
  BROKER_FIELDS,
];

/** Fields that a copy keeps, but that are added to the copy if the original does not have them. */
const ADDED_FIELDS =
  /^(JMSCorrelationID|JMSType|m\.x-opt-jms-type|bq_(app_id|source_lang|schema_version))$/;

/** A `NOT` that may negate a whole expression, unlike the `NOT` in `NOT NULL` or `NOT IN`. */
const NEGATION = /\bNOT\b(?!\s+(NULL|IN|LIKE|BETWEEN)\b)/i;

/** Returns the fields of a filter that may make it match a message but not its copy. */
export function unsafeFields(filter: string): string[] {
  const isNegated = NEGATION.test(filter.replace(/'[^']*'/g, ""));
  const fields = new Set<string>();
  for (const { 0: token, index } of filter.matchAll(TOKEN)) {
    const name = token.replaceAll('"', "");
    if (isUnsafe(name, filter.slice(index + token.length).trimStart(), isNegated)) fields.add(name);
  }
  return [...fields];
}

/**
 * @param comparison The rest of the filter after the field's name, starting with the operator.
 * @param isNegated True if the filter has a `NOT` that may invert this comparison.
 */
function isUnsafe(field: string, comparison: string, isNegated: boolean): boolean {
  // A copy is always durable, so a test for durable messages is safe.
  if (field === "AMQDurable") {
    return isNegated || !/^(=\s*'DURABLE'|<>\s*'NON_DURABLE')/.test(comparison);
  }
  // A missing timestamp counts as 0, so a copy's timestamp can only be the same or higher.
  if (field === "AMQTimestamp") return isNegated || !comparison.startsWith(">");
  // A copy may gain one of these fields, which fails a test for its absence.
  if (ADDED_FIELDS.test(field)) return isNegated || /^IS\s+NULL\b/i.test(comparison);
  return CHANGED_FIELDS.some((pattern) => pattern.test(field));
}

/**
 * Checks whether a tool, such as a redrive that skips messages, can put copies back on their queue.
 * Returns an error if the queue's filter reads a field that the broker had set and that a copy does
 * not have. The tool must then leave the originals on the queue.
 */
export function checkPutBack(
  { name, settings }: CopyTarget,
  copies: readonly AmqpOutgoing[],
): Error | undefined {
  // Ignore `IS NULL` tests, which a copy without the field passes.
  const filter = String(settings?.["filter"] ?? "").replace(/[\w"]+\s+IS\s+NULL\b/gi, "TRUE");
  const lostField = unsafeFields(filter).find((field) =>
    BROKER_FIELDS.test(field) && !copies.every((copy) => hasField(copy, field))
  );
  if (lostField === undefined) return undefined;
  return new ConnectionError(
    `Cannot put a skipped message back on '${name}': the message would be republished without ` +
      `${lostField}, on which the queue's filter depends, so Artemis would discard the message. ` +
      "Redrive all messages so that none is skipped, or move the messages to a queue without a " +
      "filter and redrive from there",
  );
}

function hasField(message: AmqpOutgoing, field: string): boolean {
  // Only a new message is already encoded, so it has inherited none of the broker's fields.
  if (isBytes(message)) return false;
  return field.startsWith("m.")
    ? message.message_annotations?.[field.slice("m.".length)] !== undefined
    : message.application_properties?.[field] !== undefined;
}

/** Checks a queue's filter at its first copy, using the settings that `CopyTargets` looks up. */
export class Filters {
  readonly #context: TransportContext;
  readonly #copyTargets: CopyTargets;
  readonly #checkedQueues: Set<string> = new Set();

  constructor(context: TransportContext, targets: CopyTargets) {
    this.#context = context;
    this.#copyTargets = targets;
  }

  /**
   * Warns, once per queue, if the filter may discard copies. Without the permission `manage`, the
   * filter cannot be read, so there is no warning. It never rejects.
   */
  async check(queue: string): Promise<void> {
    if (this.#checkedQueues.has(queue)) return;
    this.#checkedQueues.add(queue);
    const target = await this.#copyTargets.targetFor(queue).catch(() => undefined);
    // The lookup did not succeed, so check again at the next copy.
    if (target === undefined || target.isAssumed) this.#checkedQueues.delete(queue);
    const fields = unsafeFields(String(target?.settings?.["filter"] ?? "")).join(", ");
    if (fields === "") return;
    this.#context.emit({
      type: "warning",
      code: "promiseLimited",
      exception: "artemisFilter",
      message:
        `the filter on '${queue}' depends on ${fields}, which can change when a message is ` +
        "retried, deferred or moved. If the message then no longer matches the filter, Artemis " +
        "discards it. Filter on one of your own properties instead",
    });
  }
}
