/**
 * Warns of a queue's filter that a copy may fail although its original has passed. Artemis confirms and discards such
 * a copy, even one that is sent to `address::queue`.
 *
 * @module
 */

import { sleep, type TransportContext } from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import { type DeliveryLimits, WAIT_MS } from "./delivery_limits.ts";
import { queueSettingsOf } from "../connecting/settings.ts";

/** A text in quotes, or a name. */
const TOKEN = /'[^']*'|"[^"]*"|[\p{L}_$][\p{L}\d_$]*/gu;

/** Fields that a copy changes or loses. */
const CHANGED: readonly RegExp[] = [
  /^(AMQSize|AMQExpiration|AMQAddress|JMSXUserID|bq_attempts|bq_delay|bq[-_]replay[-_]bypass)$/,
  /^_{1,2}AMQ_(?!GROUP_)/,
  /^m\.x-opt-(delivery-|routing-type$|ORIG-|ACTUAL-EXPIRY)/,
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

/** Reads the filter of a queue at its first copy, so that a worker that makes none pays no call. */
export class Filters {
  readonly #connection: BrokerConnection;
  readonly #context: TransportContext;
  readonly #limits: DeliveryLimits;
  readonly #checked: Set<string> = new Set();

  constructor(connection: BrokerConnection, context: TransportContext, limits: DeliveryLimits) {
    this.#connection = connection;
    this.#context = context;
    this.#limits = limits;
  }

  /** Warns once for each queue, and is silent without the permission `manage`. It never rejects. */
  async check(queue: string): Promise<void> {
    // The broker logs each refusal.
    if (this.#checked.has(queue) || this.#limits.isRefused) return;
    this.#checked.add(queue);
    await sleep(this.#context.clock, WAIT_MS, this.#ask(queue));
  }

  async #ask(queue: string): Promise<void> {
    const settings = await queueSettingsOf(this.#connection, this.#context.clock, queue).catch(
      () => {
        // On a working connection the failure may last, and each copy would then ask again.
        if (!this.#connection.up) this.#checked.delete(queue);
      },
    );
    const fields = unsafeFields(String(settings?.["filter"] ?? "")).join(", ");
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
