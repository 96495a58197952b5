/**
 * Defines the event service that the trial of the outbox's path shares with its worker and relay
 * processes: one typed message with an encrypted field, and an outbox on PostgreSQL.
 *
 * @module
 */

import {
  BabelQueue,
  type BabelQueueOptions,
  defineMessage,
  type MessageDefinition,
} from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { type SqlStore, sqlStore } from "@bq/core/idempotency";
import { postgresStore, type SqlOutboxStore } from "@bq/core/outbox";
import { pgExecutor } from "@bq/core/sql";
import type { Transport } from "@bq/core/transport";
import type pg from "pg";
import { z } from "zod";
import { type Booking, URNS, type WorkerPlan } from "../plan.ts";
import { poolOf } from "../postgres.ts";

/** The lease of outbox rows and of idempotency claims. */
export const LEASE_MS = 15_000;

export const Booked: MessageDefinition<Booking, Booking> = defineMessage(
  URNS[0],
  z.object({
    n: z.number(),
    tenant: z.string(),
    secret: z.string().meta({ "x-gdpr-sensitive": true }),
  }),
);

export function encryption(): ReturnType<typeof gdpr> {
  return gdpr({ schemas: [Booked], cipher: new AesGcmCipher(new Uint8Array(32).fill(7)) });
}

export function isRolledBack(n: number): boolean {
  return n % 7 === 5;
}

export function failsAtFirst(n: number): boolean {
  return n % 10 === 3;
}

export interface Service {
  /** A client without plugins, because their order depends on the process. */
  readonly bq: BabelQueue;
  readonly pool: pg.Pool;
  readonly outboxStore: SqlOutboxStore;
  readonly handledIds: SqlStore;
  close(): Promise<void>;
}

/** PostgreSQL, at `storeUrl`, has the outbox and the idempotency records. */
export function createService(
  transport: Transport,
  { queue, storeUrl }: Pick<WorkerPlan, "queue" | "storeUrl">,
  options: BabelQueueOptions,
): Service {
  const pool = poolOf(storeUrl);
  const bq = new BabelQueue(transport, { queue, ...options });
  return {
    bq,
    pool,
    outboxStore: postgresStore(pool),
    handledIds: sqlStore(pgExecutor(pool)),
    close: () => bq.close().then(() => pool.end()),
  };
}
