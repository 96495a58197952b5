/**
 * Checks an outbox's life cycle on a client that commits statements in batches (D1, Neon, libSQL).
 * This module imports nothing from Node, not even `assert`, so that it also runs on workerd.
 *
 * @module
 */

import { BabelQueue, memory } from "../../mod.ts";
import {
  Outbox,
  OutboxRelay,
  type OutboxStatement,
  type SqlOutboxStore,
} from "../../outbox/mod.ts";

const URN = "urn:babel:orders:created";
/** Has a quote, both kinds of placeholder and non-ASCII text, which must all survive. */
const NOTE = "what's ? and $2 in 東京";

/** Commits statements as one transaction. */
export type Commit = (statements: Pick<OutboxStatement, "sql" | "params">[]) => Promise<unknown>;

function assertJsonEqual(what: string, actual: unknown, expected: unknown): void {
  const found = JSON.stringify(actual);
  const wanted = JSON.stringify(expected);
  if (found !== wanted) throw new Error(`${what}: ${found} instead of ${wanted}`);
}

/** Migrates, writes, rolls back, parks and relays, and throws at the first wrong result. */
export async function checkBatches(
  client: unknown,
  store: SqlOutboxStore,
  commit: Commit,
): Promise<void> {
  const bq = new BabelQueue(memory(), { queue: "orders", onEvent() {} });
  const outbox = new Outbox(bq, store);
  await store.migrate();
  await store.migrate(client);
  const orders = `${store.table}_orders`;
  await commit([{ sql: `CREATE TABLE ${orders} (id INTEGER PRIMARY KEY)`, params: [] }]);

  // A batch client is not a transaction, so `publish` rejects and names the alternative.
  const refusal = await outbox.publish(client, URN, {}).catch(String);
  assertJsonEqual(refusal, refusal.includes("outbox.statement()"), true);

  // Three orders commit. A duplicate order fails, which rolls back its outbox row too.
  const placeOrder = async (number: number): Promise<string> => {
    const statement = await outbox.statement(URN, { note: NOTE }, {
      key: "ada",
      headers: { tenant: "7" },
    });
    await commit([statement, { sql: `INSERT INTO ${orders} VALUES (${number})`, params: [] }]);
    return statement.id;
  };
  const ids = [await placeOrder(1), await placeOrder(2), await placeOrder(3)];
  const duplicateError = await placeOrder(3).catch(String);
  assertJsonEqual(duplicateError, /unique/i.test(duplicateError), true);
  assertJsonEqual("pending rows", (await store.backlog()).pending, 3);

  // The rows share a key, so only the oldest is claimed. `retryInMs: null` parks it.
  const { token, records } = await store.claim(10, 60_000);
  assertJsonEqual("claimed keys", records.map(({ key }) => key), ["ada"]);
  await store.failed(token, [{ id: records[0]!.id, error: NOTE, counted: true, retryInMs: null }]);
  assertJsonEqual("parked errors", (await store.parked()).map(({ lastError }) => lastError), [
    NOTE,
  ]);
  assertJsonEqual("unparked rows", await store.unpark(), 1);

  assertJsonEqual("published rows", (await new OutboxRelay(bq, store).drain()).published, 3);
  assertJsonEqual("backlog", await store.backlog(), { pending: 0, parked: 0, oldestMs: 0 });
  const seen: unknown[] = [];
  bq.handle(
    URN,
    (data, { messageId, headers }) =>
      void seen.push({ id: messageId, data, tenant: headers["tenant"] }),
  );
  await bq.consume({ waitMs: 0 });
  assertJsonEqual("messages", seen, ids.map((id) => ({ id, data: { note: NOTE }, tenant: "7" })));

  // In milliseconds, this delay does not fit in a signed 32-bit integer.
  const dayMs = 86_400_000;
  await commit([await outbox.statement(URN, {}, { delayMs: 30 * dayMs })]);
  const delayed = await store.claim(10, 60_000);
  const delayDays = delayed.records.map(({ delayMs = 0 }) => Math.round(delayMs / dayMs));
  assertJsonEqual("days of delay", delayDays, [30]);
  await bq.close();
}
