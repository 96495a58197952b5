/**
 * Tests `outbox.statement()` (`outbox/outbox.ts`), which returns a message's INSERT for the caller
 * to run. The stores here have no database client, because none is needed.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { z } from "zod";
import { mapProvider } from "../../features/schema/mod.ts";
import { AesGcmCipher, gdpr } from "../../gdpr/mod.ts";
import { BabelQueue, defineMessage, memory } from "../../mod.ts";
import { InMemoryOutboxStore, Outbox, postgresStore, sqliteStore } from "../../outbox/mod.ts";
import { test } from "../fixtures/harness.ts";

const URN = "urn:babel:users:created";

test("statement() applies the message's schema, the encryption plugin and 'traceId'", async () => {
  const bq = new BabelQueue(memory(), { deadLetter: true });
  const schemas = mapProvider({
    [URN]: { properties: { email: { "x-gdpr-sensitive": "contact" } } },
  });
  bq.use(gdpr({ schemas, cipher: new AesGcmCipher(crypto.getRandomValues(new Uint8Array(32))) }));
  const outbox = new Outbox(bq, sqliteStore());
  const created = defineMessage(URN, z.object({ email: z.email() }));
  await assert.rejects(outbox.statement(created, { email: "ada" }), /email/);

  const traceId = crypto.randomUUID();
  const { id, params } = await outbox.statement(created, { email: "ada@example.com" }, { traceId });
  // The second parameter is the row's body.
  const envelope = JSON.parse(String(params[1]));
  assert.equal(envelope.meta.id, id);
  assert.equal(envelope.trace_id, traceId);
  assert.doesNotMatch(envelope.data.email, /ada@/);
  await bq.close();
});

for (const notify of [true, false]) {
  test(`with 'notify: ${notify}', ${notify ? "every" : "no"} PostgreSQL statement calls pg_notify`, async () => {
    const bq = new BabelQueue(memory());
    const outbox = new Outbox(bq, postgresStore(undefined, { notify }));
    // The second statement shows that notifications are not throttled, as they are in publish().
    const statements = [await outbox.statement(URN, {}), await outbox.statement(URN, {})];
    assert.deepEqual(statements.map(({ sql }) => sql.includes("pg_notify")), [notify, notify]);
    await bq.close();
  });
}

test("statement() rejects if the store is not a SQL store", async () => {
  const bq = new BabelQueue(memory());
  await assert.rejects(
    new Outbox(bq, new InMemoryOutboxStore()).statement(URN, {}),
    /does not generate SQL/,
  );
  await bq.close();
});

const UNSTORABLE_OPTIONS = [
  { what: "a key of more than 255 characters", options: { key: "k".repeat(256) }, error: /255/ },
  { what: "a cancelable message", options: { cancelable: true }, error: /cancelable/ },
];

for (const { what, options, error } of UNSTORABLE_OPTIONS) {
  test(`statement() rejects ${what}`, async () => {
    const bq = new BabelQueue(memory());
    const outbox = new Outbox(bq, sqliteStore());
    await assert.rejects(outbox.statement(URN, {}, options), error);
    await bq.close();
  });
}
