/**
 * Frees the locks of a `withTransaction` handler whose worker has vanished. The transaction gets an
 * idle timeout on the server, and a live worker sends heartbeats for as long as its handler runs.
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
import { sleep } from "../../internal/util/timeouts.ts";

/** The shortest idle timeout. A shorter silence may only mean that the event loop is busy. */
const MIN_IDLE_MS = 10_000;

/** An operator's idle timeout of up to this length is respected, by sending no heartbeats. */
const MAX_OPERATOR_TIMEOUT_MS = 1_800_000;
const MS_PER_UNIT: Readonly<Record<string, number>> = { ms: 1, s: 1_000, min: 60_000 };

/** Caches the result of `hasOperatorTimeout` for each PostgreSQL executor. */
const operatorTimeoutCache: WeakMap<object, boolean> = new WeakMap();

/**
 * Runs `work` in a transaction that the server aborts if the worker is silent for `leaseMs` (at
 * least `MIN_IDLE_MS`). By then the worker's idempotency claim has expired, and another worker may
 * take the message. No timeout is set on SQLite, or if an operator's timeout applies on PostgreSQL.
 */
export async function boundedTransaction<Client>(
  db: SqlExecutor<Client>,
  leaseMs: number,
  signal: AbortSignal,
  work: (tx: SqlTransaction<Client>) => Promise<void>,
): Promise<void> {
  if (db.dialect === "postgres" && !operatorTimeoutCache.has(db)) {
    operatorTimeoutCache.set(db, await hasOperatorTimeout(db));
  }
  if (db.dialect === "sqlite" || operatorTimeoutCache.get(db)) {
    return await db.transaction(work, { signal });
  }
  const idleTimeoutMs = Math.max(MIN_IDLE_MS, leaseMs);
  await db.transaction((tx) => {
    const workFinished = new AbortController();
    void sendHeartbeats(tx, idleTimeoutMs / 3, workFinished.signal);
    return work(tx).finally(() => workFinished.abort(null));
  }, { signal, idleTimeoutMs });
}

/** Checks for an idle timeout that the operator has set. It uses SHOW, which needs no grant. */
async function hasOperatorTimeout(db: SqlRunner): Promise<boolean> {
  const [row = {}] = await db.query("SHOW idle_in_transaction_session_timeout");
  const [, amount, unit = "ms"] = /^(\d+)(ms|s|min)?$/.exec(String(Object.values(row)[0])) ?? [];
  const timeoutMs = Number(amount) * MS_PER_UNIT[unit]!;
  return timeoutMs > 0 && timeoutMs <= MAX_OPERATOR_TIMEOUT_MS;
}

async function sendHeartbeats(
  tx: SqlTransaction,
  intervalMs: number,
  stop: AbortSignal,
): Promise<void> {
  // PostgreSQL accepts an empty statement even in a failed savepoint, and takes no snapshot for it.
  const heartbeat = tx.dialect === "postgres" ? "/* heartbeat */" : "SELECT 1";
  for (;;) {
    await sleep(systemClock, intervalMs, stop);
    if (stop.aborted) return;
    if (isCopying(tx.client)) continue; // A statement during a COPY would fail the transaction.
    // Ignore a failure, because the handler's next statement will run into it too.
    await tx.query(heartbeat).catch(() => {});
  }
}
