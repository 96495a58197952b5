/**
 * Warns of a queue's filter that a copy may fail although its original has passed. Artemis confirms and discards such
 * a copy, even one that is sent to `address::queue`.
 *
 * @module
 */

import { ConnectionError, type TransportContext } from "@bq/core/transport";
import type { AmqpOutgoing } from "../client.ts";
import type { CopyTarget, CopyTargets } from "./copy_targets.ts";

/** A text in quotes, or a name. */
const TOKEN = /'[^']*'|"[^"]*"|[\p{L}_$][\p{L}\d_$]*/gu;

/** Fields that the broker sets, and that a copy normally loses. */
const OF_THE_BROKER = /^(_{1,2}AMQ_(?!GROUP_)|m\.x-opt-(ORIG-|ACTUAL-EXPIRY))/;

/** Fields that a copy changes or loses. */
const CHANGED: readonly RegExp[] = [
  /^(AMQSize|AMQExpiration|AMQAddress|JMSXUserID|bq_attempts|bq_delay|bq[-_]replay[-_]bypass)$/,
  /^m\.x-opt-(delivery-|routing-type$)/,
  OF_THE_BROKER,
];

/** Fields that a copy keeps, and gains if its original has none. */
const GAINED =
  /^(JMSCorrelationID|JMSType|m\.x-opt-jms-type|bq_(app_id|source_lang|schema_version))$/;

/** A `NOT` that may reverse other comparisons than its own. */
const NEGATION = /\bNOT\b(?!\s+(NULL|IN|LIKE|BETWEEN)\b)/i;

/** Returns the fields by which a filter may take a message and leave out its copy. */
export function unsafeFields(filter: string): string[] {
  const isNegated = NEGATION.test(filter.replace(/'[^']*'/g, ""));
  const fields = new Set<string>();
  for (const { 0: token, index } of filter.matchAll(TOKEN)) {
    const name = token.replaceAll('"', "");
    if (isUnsafe(name, filter.slice(index + token.length).trimStart(), isNegated)) fields.add(name);
  }
  return [...fields];
}

/** @param rest The text of the filter after the name. */
function isUnsafe(name: string, rest: string, isNegated: boolean): boolean {
  if (name === "AMQDurable") return isNegated || !/^(=\s*'DURABLE'|<>\s*'NON_DURABLE')/.test(rest);
  // A message without a time counts as 0, so the time of a copy can only be higher.
  if (name === "AMQTimestamp") return isNegated || !rest.startsWith(">");
  if (GAINED.test(name)) return isNegated || /^IS\s+NULL\b/i.test(rest);
  return CHANGED.some((names) => names.test(name));
}

/**
 * Returns an error if the filter of a queue reads a field of the broker that one of the copies does
 * not have. A tool must then leave the originals on the queue.
 */
export function refusalOfPutBack(
  { name, settings }: CopyTarget,
  copies: readonly AmqpOutgoing[],
): Error | undefined {
  // A copy without the field passes `IS NULL`.
  const filter = String(settings?.["filter"] ?? "").replace(/[\w"]+\s+IS\s+NULL\b/gi, "TRUE");
  const lost = unsafeFields(filter).find((field) =>
    OF_THE_BROKER.test(field) && !copies.every((copy) => hasField(copy, field))
  );
  if (lost === undefined) return undefined;
  return new ConnectionError(
    `Cannot put a message back on '${name}': the queue's filter reads ${lost}, which a copy ` +
      "loses, so Artemis would discard the copy; redrive all messages, or first move them to a " +
      "queue without a filter",
  );
}

function hasField(message: AmqpOutgoing, field: string): boolean {
  if (message instanceof Uint8Array) return false;
  return field.startsWith("m.")
    ? message.message_annotations?.[field.slice("m.".length)] !== undefined
    : message.application_properties?.[field] !== undefined;
}

/** Checks the filter of a queue at its first copy. It shares that lookup with `CopyTargets`. */
export class Filters {
  readonly #context: TransportContext;
  readonly #targets: CopyTargets;
  readonly #checked: Set<string> = new Set();

  constructor(context: TransportContext, targets: CopyTargets) {
    this.#context = context;
    this.#targets = targets;
  }

  /** Warns once for each queue, and is silent without the permission `manage`. It never rejects. */
  async check(queue: string): Promise<void> {
    if (this.#checked.has(queue)) return;
    this.#checked.add(queue);
    const target = await this.#targets.of(queue).catch(() => undefined);
    if (target === undefined || target.isAssumed) this.#checked.delete(queue);
    const fields = unsafeFields(String(target?.settings?.["filter"] ?? "")).join(", ");
    if (fields === "") return;
    this.#context.emit({
      type: "warning",
      code: "promiseLimited",
      exception: "artemisFilter",
      message: `the filter of '${queue}' reads ${fields}, which can change when a message is ` +
        "retried, deferred or moved, and Artemis discards a copy that no longer matches: filter " +
        "on a property of your own instead",
    });
  }
}
