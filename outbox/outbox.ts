/**
 * The writing side of the transactional outbox. `Outbox` saves a message as a row in the caller's
 * database transaction, and `OutboxRelay` publishes the row after the commit.
 *
 * @module
 */

import { EnvelopeCodec } from "../core/codec.ts";
import type { Envelope } from "../core/envelope.ts";
import { BabelQueueError } from "../core/errors.ts";
import { Once } from "../core/once.ts";
import { orUndefined } from "../core/thrown.ts";
import type { ClientInternals, NewMessage } from "../runtime/api/internals.ts";
import type { BabelQueue } from "../runtime/babel_queue.ts";
import { isDefinition, type MessageDefinition, queueOf } from "../runtime/api/message.ts";
import type { PublishOptions } from "../runtime/api/publish_options.ts";
import type { StoreWrite } from "../runtime/publish/publisher.ts";
import { InMemoryOutboxStore } from "./memory_store.ts";
import { Neighbours } from "./neighbours.ts";
import type {
  OutboxDetails,
  OutboxReservation,
  OutboxStatement,
  OutboxWriterStore,
} from "./store.ts";

/**
 * Says how a message becomes a row.
 *
 * @internal
 */
export interface RowFormat {
  /** True to warn of a lone surrogate instead of refusing it, as for a job. */
  readonly allowsLoneSurrogate?: boolean;
  /** Returns the queue and key of a row that is reserved before its message is ready. */
  placeOf(): { readonly queue: string; readonly key: OutboxDetails["key"] };
  encode(message: NewMessage): AllowUndefined<OutboxDetails> & { body: string; queue: string };
}

/**
 * Writes messages to the outbox. The client's definitions, plugins and codec apply as in `publish`,
 * so a message from the outbox is identical to one that was published directly.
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
  readonly #lateWriteWarning: Once = new Once();
  /** Delays the error of a publish until the publishes that started with it have settled. */
  readonly #neighbours: Neighbours = new Neighbours();

  /**
   * Creates an outbox, which writes messages into a table within your database transaction, so that
   * they are sent only if you commit. The client need not be connected.
   *
   * Create the table with `store.migrate()`. Nothing reaches the broker until an `OutboxRelay`
   * runs.
   *
   * @param bq The client whose definitions, plugins and default queue apply.
   * @param store The store that holds the rows.
   */
  constructor(bq: BabelQueue, store: OutboxWriterStore) {
    if (typeof store?.save !== "function") {
      throw new BabelQueueError(
        "invalid_option",
        "Cannot create an outbox: the store has no save() method",
      );
    }
    this.#bq = bq;
    this.#store = store;
  }

  /**
   * Writes one message in your transaction, which you then commit or roll back. A pool is refused
   * with `invalid_option`, because its message would survive a rollback.
   *
   * Await each publish and statement in turn. Under `Promise.all`, a row can be written after the
   * rollback, and is then committed on its own. On PostgreSQL, it can also hide a serialization
   * failure: while the failed publish waits for the others, your own statement may reject with
   * `25P02`, so code that retries on `40001` gives up.
   *
   * @param transaction The open transaction: the `tx` of `sql.begin`, a `pg` or `mysql2` connection
   *   after `BEGIN`, a SQLite database, or a runner that wraps an ORM's transaction.
   * @param message The URN, or a definition whose schema the data must satisfy.
   * @param data The payload.
   * @param options As in `publish`. A delay starts now, not when the relay publishes the row.
   * @returns The message's `meta.id`.
   * @throws the errors that `publish` throws before it sends, and any database error.
   */
  async publish<Input = object>(
    transaction: unknown,
    message: string | MessageDefinition<Input, unknown>,
    data: NoInfer<Input>,
    options?: PublishOptions,
  ): Promise<string> {
    // A custom store may take any value as its transaction, so check the message first.
    if (!isMessage(message) && isMessage(transaction)) {
      throw missingTransactionError("publish(transaction, message, data)");
    }
    const format: RowFormat = {
      placeOf: () => ({
        queue: options?.queue ?? queueOf(message) ?? this.#bq.internals.queue,
        key: options?.key,
      }),
      encode: (encoded) => ({ ...encoded, body: decoder.decode(encoded.body) }),
    };
    return await this["~publishAs"](format, transaction, message as Message, data, options);
  }

  /**
   * Like `publish`, with a row of another format. `Jobs` writes its rows with it.
   *
   * @internal
   */
  "~publishAs"(
    format: RowFormat,
    transaction: unknown,
    message: Message,
    data: unknown,
    options: PublishOptions | undefined,
  ): Promise<string> {
    return this.#neighbours.run(
      this.#bq.internals.clock,
      () => this.#publish(format, transaction, message, data, options),
    );
  }

  /** @internal */
  get "~client"(): ClientInternals {
    return this.#bq.internals;
  }

  /**
   * The store's method `rowsOfKey`, which a custom store lacks.
   *
   * @internal
   */
  get "~rowsOfKey"(): OutboxWriterStore["rowsOfKey"] {
    return this.#store.rowsOfKey?.bind(this.#store);
  }

  async #publish(
    format: RowFormat,
    transaction: unknown,
    message: Message,
    data: unknown,
    options: PublishOptions | undefined,
  ): Promise<string> {
    let hasSaveStarted = false;
    let reservation: OutboxReservation | undefined;
    const messageIdPromise = this.#publishInto(
      async (encoded) => {
        hasSaveStarted = true;
        const row = format.encode(encoded);
        await this.#save(row.body, row.queue, row, reservation ?? transaction);
      },
      message,
      data,
      options,
      format.allowsLoneSurrogate,
    );
    // If the save has not started, a schema or plugin may still be running. A synchronous SQLite
    // transaction would end before the save, so reserve a placeholder row for `save` to fill in.
    // Ignore errors: `save` rejects an invalid transaction, and `publishInto` an invalid option.
    if (!hasSaveStarted) {
      reservation = orUndefined(() => this.#reserveRow(transaction, format));
    }
    if (reservation === undefined) return await messageIdPromise;
    try {
      return await messageIdPromise;
    } finally {
      // If an unused placeholder cannot be deleted, it stays as a parked row, which relays skip.
      await reservation.end().catch(() => {});
      if (reservation.late) this.#warnOfLateWrite();
    }
  }

  /**
   * Returns the INSERT for one message without running it, so that you can add it to a D1, Neon or
   * libSQL batch. Schemas and plugins run in this call, and the store needs no client. A delay
   * starts when the database runs the statement. Each run writes the message again.
   *
   * @param message The URN, or a definition whose schema the data must satisfy.
   * @param data The payload.
   * @param options As in `publish`. A delay starts when the statement runs.
   * @returns The statement, its values, and the message's `meta.id`.
   * @throws the errors that `publish` throws before it sends, and `unsupported` if the store is not
   *   a SQL store.
   */
  async statement<Input = object>(
    message: string | MessageDefinition<Input, unknown>,
    data: NoInfer<Input>,
    options?: PublishOptions,
  ): Promise<OutboxStatement> {
    const buildStatement = this.#store.statementOfRow?.bind(this.#store);
    if (buildStatement === undefined) {
      throw new BabelQueueError(
        "unsupported",
        "Cannot create a statement: the store does not generate SQL; " +
          "use postgresStore, mysqlStore or sqliteStore",
      );
    }
    if (!isMessage(message) && isMessage(data)) {
      throw new BabelQueueError(
        "invalid_option",
        "Cannot create a statement: outbox.statement() takes no transaction; " +
          "call outbox.statement(message, data)",
      );
    }
    // Plugins decide how often the callback runs, so check afterwards that it ran exactly once.
    const statements: Omit<OutboxStatement, "id">[] = [];
    const id = await this.#publishInto(
      ({ body, queue, key, headers, delayMs }) => {
        const details = omitUndefined({ key, headers, delayMs });
        statements.push(buildStatement(decoder.decode(body), queue, details));
        return Promise.resolve();
      },
      message as MessageDefinition<unknown, unknown>,
      data,
      options,
    );
    if (statements.length === 1) return { id, ...statements[0]! };
    throw new BabelQueueError(
      "unsupported",
      `Cannot create a statement: the plugins produced ${statements.length} messages, ` +
        "but a statement must contain exactly one",
    );
  }

  /** Publishes into the store. Even on `memory()`, a database must not get marked fields in clear. */
  #publishInto(
    write: StoreWrite,
    message: Message,
    data: unknown,
    options: PublishOptions | undefined,
    allowsLoneSurrogate: boolean = false,
  ): Promise<string> {
    const leavesProcess = !(this.#store instanceof InMemoryOutboxStore);
    const storeWrite: StoreWrite = Object.assign(write, { leavesProcess, allowsLoneSurrogate });
    return this.#bq.internals.publishInto(storeWrite, message, data, options);
  }

  #reserveRow(transaction: unknown, format: RowFormat): OutboxReservation | undefined {
    const { queue, key } = format.placeOf();
    return this.#store.reserveRow?.(transaction, queue, key === undefined ? {} : { key });
  }

  #warnOfLateWrite(): void {
    if (!this.#lateWriteWarning.first()) return;
    this.#bq.internals.emit({
      level: "warn",
      type: "warning",
      code: "outboxLateWrite",
      message: "a synchronous transaction committed before its outbox message was written, " +
        "because schema validation or a plugin was still running. A crash at that point could " +
        "have lost the message. To commit the message with the transaction, await the publish " +
        "inside sqliteExecutor(database).transaction()",
    });
  }

  /**
   * Writes an existing envelope, without running schemas or plugins.
   *
   * @param transaction The open transaction.
   * @param envelope The envelope. It goes to the queue in `meta.queue`, or else to `default`.
   * @param details Key, headers and delay.
   * @returns The row's id.
   */
  // Encodes once, and neither opens nor commits a transaction. Contract: C223.
  write(
    transaction: unknown,
    envelope: Envelope,
    details: OutboxDetails = {},
  ): Promise<string> {
    if (envelope === undefined && typeof Object(transaction).job === "string") {
      throw missingTransactionError("write(transaction, envelope)");
    }
    const encoded = EnvelopeCodec.encode(envelope);
    const queue: unknown = envelope.meta?.queue;
    const queueName = typeof queue === "string" && queue !== "" ? queue : "default";
    return this.#save(encoded, queueName, details, transaction);
  }

  #save(
    encoded: string,
    queue: string,
    details: AllowUndefined<OutboxDetails>,
    transaction: unknown,
  ): Promise<string> {
    return this.#store.save(encoded, queue, omitUndefined(details), transaction);
  }
}

/** Returns true for a value that could be a URN or a message definition. */
function isMessage(value: unknown): boolean {
  return typeof value === "string" || isDefinition(value);
}

/** The code is `invalid_envelope`, as for any other call whose second argument is not a message. */
function missingTransactionError(signature: string): BabelQueueError {
  return new BabelQueueError(
    "invalid_envelope",
    "Cannot write to the outbox: the first argument must be your open database transaction, " +
      `but it is the message; call outbox.${signature}`,
  );
}

function omitUndefined({ key, headers, delayMs }: AllowUndefined<OutboxDetails>): OutboxDetails {
  return {
    ...(key === undefined ? {} : { key }),
    ...(headers === undefined ? {} : { headers }),
    ...(delayMs === undefined ? {} : { delayMs }),
  };
}

type Message = string | MessageDefinition<unknown, unknown>;

type AllowUndefined<T> = { readonly [Name in keyof T]?: T[Name] | undefined };

const decoder = /* @__PURE__ */ new TextDecoder();
