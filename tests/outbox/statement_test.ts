/**
 * What `outbox.statement` applies to a message, and what it refuses.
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

test("a statement is validated, encrypted and traced, without a database", async () => {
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
  const envelope = JSON.parse(String(params[1]));
  assert.deepEqual([envelope.meta.id, envelope.trace_id], [id, traceId]);
  assert.doesNotMatch(envelope.data.email, /ada@/);
  await bq.close();
});

test("each statement for PostgreSQL wakes the relays, unless 'notify' is off", async () => {
  const bq = new BabelQueue(memory());
  for (const notify of [true, false]) {
    const outbox = new Outbox(bq, postgresStore(undefined, { notify }));
    const made = [await outbox.statement(URN, {}), await outbox.statement(URN, {})];
    assert.deepEqual(made.map(({ sql }) => sql.includes("pg_notify")), [notify, notify]);
  }
  await bq.close();
});

test("a statement is refused for a store without SQL, and for what a row cannot hold", async () => {
  const bq = new BabelQueue(memory());
  await assert.rejects(
    new Outbox(bq, new InMemoryOutboxStore()).statement(URN, {}),
    /does not generate SQL/,
  );
  const outbox = new Outbox(bq, sqliteStore());
  await assert.rejects(outbox.statement(URN, {}, { key: "k".repeat(256) }), /255/);
  await assert.rejects(outbox.statement(URN, {}, { cancelable: true }), /cancelable/);
  await bq.close();
});
