/**
 * A handler's transaction that the server ends when its worker vanishes, however long a living worker needs.
 *
 * @module
 */

import { systemClock } from "../../core/clock.ts";
import {
  isCopying,
  type SqlExecutor,
  type SqlRunner,
  type SqlTransaction,
} from "../../internal/sql/executor.ts";
import { sleep } from "../../internal/util/time_outs.ts";

/** A shorter silence may be a busy event loop, in milliseconds. */
const MIN_IDLE_MS = 10_000;

/** A limit of the operator applies up to this length, in milliseconds. Heartbeats would defeat it. */
const MAX_OWN_LIMIT_MS = 1_800_000;
const UNIT_MS: Readonly<Record<string, number>> = { ms: 1, s: 1_000, min: 60_000 };

const isBounded: WeakMap<object, boolean> = new WeakMap();

/** Runs work in a transaction that ends after a silence of one lease, when another worker may take the message. */
export async function boundedTransaction<Client>(
  db: SqlExecutor<Client>,
  leaseMs: number,
  signal: AbortSignal,
  work: (tx: SqlTransaction<Client>) => Promise<void>,
): Promise<void> {
  if (db.dialect === "postgres" && !isBounded.has(db)) {
    isBounded.set(db, await hasOwnLimit(db));
  }
  if (db.dialect === "sqlite" || isBounded.get(db)) return await db.transaction(work, { signal });
  const idleTimeoutMs = Math.max(MIN_IDLE_MS, leaseMs);
  await db.transaction((tx) => {
    const ended = new AbortController();
    void beat(tx, idleTimeoutMs / 3, ended.signal);
    return work(tx).finally(() => ended.abort(null));
  }, { signal, idleTimeoutMs });
}

/** Reads the limit with SHOW, which needs no grant. */
async function hasOwnLimit(db: SqlRunner): Promise<boolean> {
  const [row = {}] = await db.query("SHOW idle_in_transaction_session_timeout");
  const [, amount, unit = "ms"] = /^(\d+)(ms|s|min)?$/.exec(String(Object.values(row)[0])) ?? [];
  const limitMs = Number(amount) * UNIT_MS[unit]!;
  return limitMs > 0 && limitMs <= MAX_OWN_LIMIT_MS;
}

async function beat(tx: SqlTransaction, intervalMs: number, ended: AbortSignal): Promise<void> {
  // PostgreSQL accepts an empty statement even in a failed savepoint, and takes no snapshot for it.
  const heartbeat = tx.dialect === "postgres" ? "/* heartbeat */" : "SELECT 1";
  for (;;) {
    await sleep(systemClock, intervalMs, ended);
    if (ended.aborted) return;
    if (isCopying(tx.client)) continue;
    // The next statement of the work meets the same failure.
    await tx.query(heartbeat).catch(() => {});
  }
}
