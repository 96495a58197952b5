/**
 * The life of an outbox over a client that commits batches. It imports nothing of Node, so it runs on workerd too.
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
const NOTE = "what's ? and $2 in 東京";

/** Commits statements as one transaction. */
export type Commit = (statements: Pick<OutboxStatement, "sql" | "params">[]) => Promise<unknown>;

function expect(what: string, actual: unknown, expected: unknown): void {
  const [found, wanted] = [JSON.stringify(actual), JSON.stringify(expected)];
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

  const refusal = await outbox.publish(client, URN, {}).catch(String);
  expect(refusal, refusal.includes("outbox.statement()"), true);

  const order = async (number: number): Promise<string> => {
    const statement = await outbox.statement(URN, { note: NOTE }, {
      key: "ada",
      headers: { tenant: "7" },
    });
    await commit([statement, { sql: `INSERT INTO ${orders} VALUES (${number})`, params: [] }]);
    return statement.id;
  };
  const ids = [await order(1), await order(2), await order(3)];
  const repeated = await order(3).catch(String);
  expect(repeated, /unique/i.test(repeated), true);
  expect("pending rows", (await store.backlog()).pending, 3);

  const { token, records } = await store.claim(10, 60_000);
  expect("claimed keys", records.map(({ key }) => key), ["ada"]);
  await store.failed(token, [{ id: records[0]!.id, error: NOTE, counted: true, retryInMs: null }]);
  expect("parked errors", (await store.parked()).map(({ lastError }) => lastError), [NOTE]);
  expect("unparked rows", await store.unpark(), 1);

  expect("published rows", (await new OutboxRelay(bq, store).drain()).published, 3);
  expect("backlog", await store.backlog(), { pending: 0, parked: 0, oldestMs: 0 });
  const seen: unknown[] = [];
  bq.handle(
    URN,
    (data, { messageId, headers }) => void seen.push([messageId, data, headers["tenant"]]),
  );
  await bq.consume({ waitMs: 0 });
  expect("messages", seen, ids.map((id) => [id, { note: NOTE }, "7"]));

  const dayMs = 86_400_000;
  await commit([await outbox.statement(URN, {}, { delayMs: 30 * dayMs })]);
  const delayed = await store.claim(10, 60_000);
  expect("days of delay", delayed.records.map(({ delayMs = 0 }) => Math.round(delayMs / dayMs)), [
    30,
  ]);
  await bq.close();
}
