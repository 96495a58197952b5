/**
 * The transactional outbox: you write messages as rows in your own transaction, and a relay
 * publishes them.
 *
 * @example With PostgreSQL
 * ```ts ignore
 * import postgres from "postgres";
 * import { BabelQueue } from "@bq/core";
 * import { Outbox, OutboxRelay, postgresStore } from "@bq/core/outbox";
 * import { redis } from "@bq/redis";
 *
 * const sql = postgres("postgres://app@db/shop");
 * const bq = new BabelQueue(redis("redis://localhost:6379/0"), { queue: "orders" });
 * const store = postgresStore(sql);
 * await store.migrate();
 *
 * const outbox = new Outbox(bq, store);
 * await sql.begin(async (tx) => {
 *   await tx`insert into orders (id) values (1042)`;
 *   await outbox.publish(tx, "urn:babel:orders:created", { order_id: 1042 }, { key: "1042" });
 * });
 *
 * await new OutboxRelay(bq, store).run(); // in this process or in another one
 * ```
 *
 * @module
 */

export { InMemoryOutboxStore } from "./memory_store.ts";
export { Outbox } from "./outbox.ts";
export { OutboxRelay, type OutboxRelayHealth, type OutboxRelayResult } from "./relay.ts";
export type { OutboxRelayOptions, OutboxRunOptions } from "./relay_options.ts";
export { outboxSchema, type OutboxTableOptions } from "./schema.ts";
export { type SqlOutboxOptions, SqlOutboxStore } from "./sql_store.ts";
export { mysqlStore, postgresStore, sqliteStore } from "./store_factories.ts";
export type {
  LeasingOutboxStore,
  OutboxBacklog,
  OutboxClaim,
  OutboxDetails,
  OutboxFailure,
  OutboxRecord,
  OutboxReservation,
  OutboxStatement,
  OutboxStore,
  OutboxWriterStore,
} from "./store.ts";
export type { Listen } from "./clients.ts";
export * from "../internal/sql/mod.ts";
