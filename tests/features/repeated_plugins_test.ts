/**
 * Adds each plugin twice. The second one also comes from another copy of the library, as in Next.js.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { cpSync, rmSync } from "node:fs";
import { BasicTracerProvider } from "@opentelemetry/sdk-trace-base";
import { BabelQueue, type BabelQueueEvent, memory, type Plugin } from "@bq/core";
import { BabelPublisher } from "@bq/core/edge";
import { AesGcmCipher, type Cipher, gdpr, type GdprOptions } from "@bq/core/gdpr";
import { idempotent, InMemoryStore, sqlStore, withTransaction } from "@bq/core/idempotency";
import { otel } from "@bq/core/otel";
import { replayGuard } from "@bq/core/redrive";
import { mapProvider, schema } from "@bq/core/schema";
import { openSqlite } from "../fixtures/databases.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { URN, withTracedClient } from "../otel/traced.ts";

const USER = { email: "ada@example.com", iban: "XX00 1234" };
const IDS = ["first", "second", "third"];
const HEALTHY = { right: IDS.length, warned: [] };
const original = { gdpr, idempotent, otel, replayGuard, schema };

/** Loads the plugins from a copy of the source, which shares no class and no module with this one. */
async function loadCopy(): Promise<typeof original> {
  const root = new URL("../../", import.meta.url);
  const copy = new URL(`.out/copy-${crypto.randomUUID()}/`, root);
  const entries = ["gdpr", "otel", "features/idempotency", "features/schema", "features/redrive"];
  try {
    for (
      const name of ["core", "features", "gdpr", "internal", "otel", "runtime", "transports/kit"]
    ) {
      cpSync(new URL(name, root), new URL(name, copy), { recursive: true });
    }
    const modules = await Promise.all(entries.map((name) => import(`${copy}${name}/mod.ts`)));
    return Object.assign({}, ...modules);
  } finally {
    rmSync(copy, { recursive: true, force: true });
  }
}

/** Returns the plugin that each warning names. */
function warnedIn(events: readonly BabelQueueEvent[]): string[] {
  return events.flatMap((event) => {
    if (event.type !== "warning" || event.code !== "pluginRepeated") return [];
    assert.match(event.message, /Add the plugin only once/);
    return event.message.split("()")[0]!;
  });
}

/** Sends three messages from a publisher to a worker, and waits for an outcome of each. */
async function trial(
  inPublisher: readonly Plugin[],
  inWorker: readonly Plugin[],
): Promise<{ right: number; warned: string[] }> {
  const events: BabelQueueEvent[] = [];
  const clientWith = (plugins: readonly Plugin[]): BabelQueue => {
    const bq = new BabelQueue(memory(), { maxAttempts: 1, onEvent: (event) => events.push(event) });
    for (const plugin of plugins) bq.use(plugin);
    return bq;
  };
  const [publisher, worker] = [clientWith(inPublisher), clientWith(inWorker)];
  let right = 0;
  worker.handle(URN, ({ email, iban }) => {
    if (email === USER.email && iban === USER.iban) right++;
  });
  const hasOutcome = (id: string): boolean =>
    events.some((event) =>
      "messageId" in event && event.messageId === id &&
      ["handled", "failed", "deferred"].includes(event.type)
    );
  await Promise.all(IDS.map((messageId) => publisher.publish(URN, USER, { messageId })));
  for await (const { body } of publisher.peek("default")) await worker.publishRaw("default", body);
  const running = worker.run({ concurrency: IDS.length });
  try {
    await eventually(() => IDS.every(hasOutcome));
  } finally {
    await Promise.all([publisher.close(), worker.close(), running]);
  }
  return { right, warned: warnedIn(events) };
}

function protecting(field: string, key = 1): GdprOptions {
  return {
    schemas: mapProvider({ [URN]: { properties: { [field]: { "x-gdpr-sensitive": true } } } }),
    cipher: new AesGcmCipher(new Uint8Array(32).fill(key)),
  };
}

for (
  const [from, second] of Object.entries({ "one copy": original, "two copies": await loadCopy() })
) {
  test(`${from}: a repeated gdpr() warns once, in a publisher and in a worker`, async () => {
    const one = gdpr(protecting("email"));
    const again = (): Plugin => second.gdpr(protecting("email"));
    for (const repeated of [[one, one], [one, again()], [again(), again(), one]]) {
      assert.deepEqual(await trial(repeated, [one]), { right: 0, warned: ["gdpr"] });
      assert.deepEqual(await trial([one], repeated), { right: 0, warned: ["gdpr"] });
    }
  });

  test(`${from}: gdpr() does not warn of two fields, two layers, or one that only decrypts`, async () => {
    const one = gdpr(protecting("email"));
    const iban = second.gdpr(protecting("iban"));
    const layer = second.gdpr(protecting("email", 2));
    const reader = second.gdpr({ ...protecting("email"), encrypt: false, acceptClear: true });
    assert.deepEqual(await trial([one, iban], [one, iban]), HEALTHY);
    assert.deepEqual(await trial([one, layer], [layer, one]), HEALTHY);
    assert.deepEqual(await trial([one, reader], [one, reader]), HEALTHY);
    assert.deepEqual(await trial([reader, one], [one]), HEALTHY);
  });

  test(`${from}: gdpr() does not blame a pair for a wrong key`, async () => {
    const one = gdpr(protecting("email"));
    const result = await trial([one, gdpr(protecting("iban", 2))], [
      one,
      second.gdpr(protecting("iban")),
    ]);
    assert.deepEqual(result, { right: 0, warned: [] });
  });

  test(`${from}: idempotent() warns once of one store, also behind two objects`, async () => {
    const { executor, close } = await openSqlite(":memory:");
    try {
      const store = sqlStore(executor, { table: "marks" });
      await store.migrate();
      for (const again of [store, sqlStore(executor, { table: "marks" })]) {
        const result = await trial([], [idempotent(store), second.idempotent(again)]);
        assert.deepEqual(result, { right: 0, warned: ["idempotent"] });
      }
      assert.deepEqual(await executor.query("SELECT * FROM marks"), []);
    } finally {
      await close();
    }
  });

  test(`${from}: idempotent() does not warn of two stores while another worker has a claim`, async () => {
    const former = new InMemoryStore();
    await former.claim("first", "another worker", 600_000);
    const result = await trial([], [idempotent(new InMemoryStore()), second.idempotent(former)]);
    assert.deepEqual(result, { right: 2, warned: [] });
  });

  test(`${from}: otel() warns once when it records twice, in a publisher and in a worker`, async () => {
    const pair = [otel(), second.otel()];
    assert.deepEqual(await trial(pair, pair), HEALTHY, "without a provider");
    await withTracedClient(async ({ spans }) => {
      assert.deepEqual(await trial(pair, []), { right: 3, warned: ["otel"] });
      assert.deepEqual(await trial([], pair), { right: 3, warned: ["otel"] });
      assert.equal(spans().length, 12);
    });
  });

  test(`${from}: otel() does not warn of two tracers or two contracts`, async () => {
    const apart = [otel, second.otel].map((make) =>
      make({ tracer: new BasicTracerProvider().getTracer("app") })
    );
    assert.deepEqual(await trial(apart, apart), HEALTHY);
    const contracts = [otel(), second.otel({ contract: "1.9" })];
    await withTracedClient(async () =>
      assert.deepEqual(await trial(contracts, contracts), HEALTHY)
    );
  });

  test(`${from}: a repeated schema() or replayGuard() does no harm`, async () => {
    const plugins = [original, second].flatMap((library) => [
      library.schema(mapProvider({ [URN]: { type: "object", required: ["email"] } })),
      library.replayGuard({ keys: { k1: new Uint8Array(32) } }),
    ]);
    assert.deepEqual(await trial(plugins, plugins), HEALTHY);
  });
}

test("a plugin that is switched off makes no pair", async () => {
  const off = { ...otel(), active: () => false };
  for (const pair of [[off, otel()], [otel(), off]]) {
    await withTracedClient(async () => assert.deepEqual(await trial(pair, pair), HEALTHY));
  }
});

test("BabelPublisher warns of a repeated plugin too", async () => {
  const events: BabelQueueEvent[] = [];
  const publisher = new BabelPublisher(memory(), { onEvent: (event) => events.push(event) });
  publisher.use(gdpr(protecting("email"))).use(gdpr(protecting("email")));
  for (const messageId of IDS) await publisher.publish(URN, USER, { messageId });
  await publisher.close();
  assert.deepEqual(warnedIn(events), ["gdpr"]);
});

test("a publisher decrypts only to compare two layers on one field, and then once", async () => {
  const decryptionsAfter = async (earlier: readonly Plugin[]): Promise<number> => {
    const { schemas, cipher: real } = protecting("email", 2);
    let calls = 0;
    const cipher: Cipher = {
      encrypt: (bytes) => real.encrypt(bytes),
      decrypt: (text) => (calls++, real.decrypt(text)),
    };
    await trial([...earlier, gdpr({ schemas, cipher })], []);
    return calls;
  };
  assert.deepEqual({
    alone: await decryptionsAfter([]),
    otherField: await decryptionsAfter([gdpr(protecting("iban"))]),
    sameField: await decryptionsAfter([gdpr(protecting("email"))]),
  }, { alone: 0, otherField: 0, sameField: 1 });
});

test("withTransaction() uses the claim of its store, whichever of two plugins has it", async () => {
  const { executor, close } = await openSqlite(":memory:");
  try {
    const store = sqlStore(executor);
    await store.migrate();
    for (const stores of [[new InMemoryStore(), store], [store, new InMemoryStore()]]) {
      const outcome = Promise.withResolvers<string>();
      const bq = new BabelQueue(memory(), {
        onEvent: (event) => "messageId" in event && outcome.resolve(event.type),
      });
      for (const each of stores) bq.use(idempotent(each));
      bq.handle(URN, withTransaction(store, () => {}));
      await bq.publish(URN, USER);
      await Promise.all([bq.run(), outcome.promise.then(() => bq.close())]);
      assert.equal(await outcome.promise, "handled");
    }
  } finally {
    await close();
  }
});
