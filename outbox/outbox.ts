/**
 * The writer: a message becomes a row of the caller's own transaction.
 *
 * @module
 */

import { EnvelopeCodec } from "../core/codec.ts";
import type { Envelope } from "../core/envelope.ts";
import { BabelQueueError } from "../core/errors.ts";
import { Once } from "../core/once.ts";
import { orUndefined } from "../core/thrown.ts";
import type { BabelQueue } from "../runtime/babel_queue.ts";
import { type MessageDefinition, queueOf } from "../runtime/api/message.ts";
import type { PublishOptions } from "../runtime/api/publish_options.ts";
import { Neighbours } from "./neighbours.ts";
import type {
  OutboxDetails,
  OutboxReservation,
  OutboxStatement,
  OutboxWriterStore,
} from "./store.ts";

/**
 * Writes messages into the outbox. Definitions, plugins and the codec of the client apply as in
 * `publish`, so a message from the outbox is identical to one that was published directly.
 *
 * @example A message and an order, or neither
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { InMemoryOutboxStore, Outbox, OutboxRelay } from "@bq/core/outbox";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory(), { queue: "orders" });
 * const store = new InMemoryOutboxStore(); // a database's store in real life
 * const outbox = new Outbox(bq, store);
 * await outbox.publish(null, "urn:babel:orders:created", { order_id: 1042 });
 * const { published } = await new OutboxRelay(bq, store).drain();
 * await bq.close();
 * assert.equal(published, 1);
 * ```
 */
export class Outbox {
  readonly #bq: BabelQueue;
  readonly #store: OutboxWriterStore;
  readonly #warned: Once = new Once();
  readonly #neighbours: Neighbours = new Neighbours();

  /**
   * Creates an outbox, which writes messages into a table within your database transaction, so that
   * they are sent only if you commit. The client need not be connected.
   *
   * Create the table with `store.migrate()`. Nothing reaches the broker until an `OutboxRelay`
   * runs.
   *
   * @param bq The client whose definitions, plugins and default queue apply.
   * @param store The store of the rows.
   */
  constructor(bq: BabelQueue, store: OutboxWriterStore) {
    if (typeof store?.save !== "function") {
      throw new BabelQueueError("invalid_option", "Cannot make an outbox: the store has no 'save'");
    }
    this.#bq = bq;
    this.#store = store;
  }

  /**
   * Writes one message into the caller's transaction; the caller commits it or rolls it back. Pass
   * the transaction and not the pool, or the message survives a rollback.
   *
   * Await each publish and statement in turn. Under `Promise.all`, a row can be written after the
   * rollback, and then commits alone.
   *
   * @param transaction The open transaction, as the database client provides it.
   * @param message The URN, or a definition whose schema the data must satisfy.
   * @param data The payload.
   * @param options As in `publish`. A delay begins now, not when the relay publishes.
   * @returns `meta.id` of the message.
   * @throws the errors that `publish` throws before it sends, and those of the database.
   */
  async publish<Input = object>(
    transaction: unknown,
    message: string | MessageDefinition<Input, unknown>,
    data: NoInfer<Input>,
    options?: PublishOptions,
  ): Promise<string> {
    return await this.#neighbours.run(
      this.#bq.internals.clock,
      () =>
        this.#publish(transaction, message as MessageDefinition<unknown, unknown>, data, options),
    );
  }

  async #publish(
    transaction: unknown,
    message: string | MessageDefinition<unknown, unknown>,
    data: unknown,
    options: PublishOptions | undefined,
  ): Promise<string> {
    let saving = false;
    let reserved: OutboxReservation | undefined;
    const published = this.#bq.internals.publishInto(
      async ({ body, queue, key, headers, delayMs }) => {
        saving = true;
        const details = { key, headers, delayMs };
        await this.#save(decoder.decode(body), queue, details, reserved ?? transaction);
      },
      message,
      data,
      options,
    );
    // An invalid transaction is refused by `save`, and an invalid option by `publishInto`.
    if (!saving) reserved = orUndefined(() => this.#reserve(transaction, message, options));
    if (reserved === undefined) return await published;
    try {
      return await published;
    } finally {
      // A place that cannot be given up stays as a parked row.
      await reserved.end().catch(() => {});
      if (reserved.late) this.#warnOfLateWrite();
    }
  }

  /**
   * Returns the INSERT of one message without running it, for a batch of D1, Neon or libSQL.
   * Schemas and plugins run in this call, and the store needs no client.
   *
   * @param message The URN, or a definition whose schema the data must satisfy.
   * @param data The payload.
   * @param options As in `publish`. A delay begins when the statement runs.
   * @returns The statement, its values, and `meta.id` of the message.
   * @throws the errors that `publish` throws before it sends, and `unsupported` if the store has no SQL.
   */
  async statement<Input = object>(
    message: string | MessageDefinition<Input, unknown>,
    data: NoInfer<Input>,
    options?: PublishOptions,
  ): Promise<OutboxStatement> {
    const statementOfRow = this.#store.statementOfRow?.bind(this.#store);
    if (statementOfRow === undefined) {
      throw new BabelQueueError(
        "unsupported",
        "Cannot make a statement: the store has no SQL; use postgresStore, mysqlStore or sqliteStore",
      );
    }
    const made: Omit<OutboxStatement, "id">[] = [];
    const id = await this.#bq.internals.publishInto(
      ({ body, queue, ...details }) => {
        made.push(statementOfRow(decoder.decode(body), queue, detailsOf(details)));
        return Promise.resolve();
      },
      message as MessageDefinition<unknown, unknown>,
      data,
      options,
    );
    if (made.length === 1) return { id, ...made[0]! };
    throw new BabelQueueError(
      "unsupported",
      `Cannot make a statement: the plugins passed on ${made.length} messages, and a statement holds one`,
    );
  }

  #reserve(
    transaction: unknown,
    message: unknown,
    options: PublishOptions = {},
  ): OutboxReservation | undefined {
    const { queue = queueOf(message) ?? this.#bq.internals.queue, key } = options;
    return this.#store.reserveRow?.(transaction, queue, key === undefined ? {} : { key });
  }

  #warnOfLateWrite(): void {
    if (!this.#warned.first()) return;
    this.#bq.internals.emit({
      level: "warn",
      type: "warning",
      code: "outboxLateWrite",
      message: "a synchronous transaction was committed before its message had passed schema and " +
        "plugins, so a crash can lose such a message; await the publish inside " +
        "sqliteExecutor(database).transaction()",
    });
  }

  /**
   * Writes an existing envelope, without running schemas or plugins.
   *
   * @param transaction The transaction that is open.
   * @param envelope The envelope; its `meta.queue` says where it goes, else `default`.
   * @param details Key, headers and delay.
   * @returns Id of the row.
   */
  // Contract: C223.
  write(
    transaction: unknown,
    envelope: Envelope,
    details: OutboxDetails = {},
  ): Promise<string> {
    const encoded = EnvelopeCodec.encode(envelope);
    const queue: unknown = envelope.meta?.queue;
    const name = typeof queue === "string" && queue !== "" ? queue : "default";
    return this.#save(encoded, name, details, transaction);
  }

  #save(
    encoded: string,
    queue: string,
    details: Loose<OutboxDetails>,
    transaction: unknown,
  ): Promise<string> {
    return this.#store.save(encoded, queue, detailsOf(details), transaction);
  }
}

function detailsOf({ key, headers, delayMs }: Loose<OutboxDetails>): OutboxDetails {
  return {
    ...(key === undefined ? {} : { key }),
    ...(headers === undefined ? {} : { headers }),
    ...(delayMs === undefined ? {} : { delayMs }),
  };
}

type Loose<T> = { readonly [Name in keyof T]?: T[Name] | undefined };

const decoder = /* @__PURE__ */ new TextDecoder();
