/**
 * Tests the warning `pluginRepeated` (`runtime/api/repeated_plugins.ts`), which a client emits once
 * when a plugin that was added twice harms a message.
 *
 * Most tests run twice: with both plugins from one copy of the library, and with the second plugin
 * from another copy, as can happen in Next.js.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { cpSync, rmSync } from "node:fs";
import { TracerProvider } from "@opentelemetry/sdk-trace";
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
const ENCRYPTED_TWICE = { code: "invalid_option", message: /encrypted twice.*only once/ };
const UNHARMED = { intact: IDS.length, warned: [] };
const original = { gdpr, idempotent, otel, replayGuard, schema };

/** Loads the plugins from a copy of the source, which shares no class or module with this one. */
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
function pluginsWarnedAbout(events: readonly BabelQueueEvent[]): string[] {
  return events.flatMap((event) => {
    if (event.type !== "warning" || event.code !== "pluginRepeated") return [];
    assert.match(event.message, /Add the plugin only once/);
    return event.message.split("()")[0]!;
  });
}

/**
 * Sends three messages from a publisher to a worker, and waits for the outcome of each. Returns how
 * many reached the handler with their original data, and which plugins either client warned about.
 */
async function sendThrough(
  inPublisher: readonly Plugin[],
  inWorker: readonly Plugin[],
): Promise<{ intact: number; warned: string[] }> {
  const events: BabelQueueEvent[] = [];
  const clientWith = (plugins: readonly Plugin[]): BabelQueue => {
    const bq = new BabelQueue(memory(), { maxAttempts: 1, onEvent: (event) => events.push(event) });
    for (const plugin of plugins) bq.use(plugin);
    return bq;
  };
  const publisher = clientWith(inPublisher);
  const worker = clientWith(inWorker);
  let intact = 0;
  worker.handle(URN, ({ email, iban }) => {
    if (email === USER.email && iban === USER.iban) intact++;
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
  return { intact, warned: pluginsWarnedAbout(events) };
}

/** Returns options that encrypt `field`. Each `key` number stands for a different key. */
function protecting(field: string, key = 1): GdprOptions {
  return {
    schemas: mapProvider({ [URN]: { properties: { [field]: { "x-gdpr-sensitive": true } } } }),
    cipher: new AesGcmCipher(new Uint8Array(32).fill(key)),
  };
}

const LIBRARIES = [
  { label: "one library copy", second: original },
  { label: "two library copies", second: await loadCopy() },
];

for (const { label, second } of LIBRARIES) {
  const createDuplicate = (): Plugin => second.gdpr(protecting("email"));
  const repetitions = [
    { what: "the same gdpr() instance twice", repeat: (email: Plugin) => [email, email] },
    { what: "two identical gdpr() plugins", repeat: (email: Plugin) => [email, createDuplicate()] },
    {
      what: "three identical gdpr() plugins",
      repeat: (email: Plugin) => [createDuplicate(), createDuplicate(), email],
    },
  ];
  for (const { what, repeat } of repetitions) {
    test(`${label}: with ${what}, a publish is refused and a worker warns once`, async () => {
      const email = gdpr(protecting("email"));
      const repeated = repeat(email);
      const bq = new BabelQueue(memory());
      for (const plugin of repeated) bq.use(plugin);
      for (const _ of IDS) await assert.rejects(bq.publish(URN, USER), ENCRYPTED_TWICE);
      // A payload without the marked field is not encrypted at all.
      await bq.publish(URN, { iban: USER.iban });
      await bq.close();
      assert.deepEqual(await sendThrough([email], repeated), { intact: 0, warned: ["gdpr"] });
    });
  }

  test(`${label}: a second gdpr() causes no warning if it has another field or key, or only decrypts`, async () => {
    const email = gdpr(protecting("email"));
    const iban = second.gdpr(protecting("iban"));
    const otherKey = second.gdpr(protecting("email", 2));
    const decryptOnly = second.gdpr({ ...protecting("email"), encrypt: false, acceptClear: true });
    assert.deepEqual(await sendThrough([email, iban], [email, iban]), UNHARMED);
    assert.deepEqual(await sendThrough([email, otherKey], [otherKey, email]), UNHARMED);
    assert.deepEqual(await sendThrough([email, decryptOnly], [email, decryptOnly]), UNHARMED);
    assert.deepEqual(await sendThrough([decryptOnly, email], [email]), UNHARMED);
  });

  test(`${label}: a second gdpr() with the wrong key is not reported as a repeated plugin`, async () => {
    const email = gdpr(protecting("email"));
    const inPublisher = [email, gdpr(protecting("iban", 2))];
    const inWorker = [email, second.gdpr(protecting("iban"))];
    const result = await sendThrough(inPublisher, inWorker);
    assert.deepEqual(result, { intact: 0, warned: [] });
  });

  test(`${label}: two idempotent() plugins on one table warn once, even through two store objects`, async () => {
    const { executor, close } = await openSqlite(":memory:");
    try {
      const store = sqlStore(executor, { table: "marks" });
      await store.migrate();
      const secondStores = {
        "same object": store,
        "another object": sqlStore(executor, { table: "marks" }),
      };
      for (const [which, secondStore] of Object.entries(secondStores)) {
        const result = await sendThrough([], [idempotent(store), second.idempotent(secondStore)]);
        assert.deepEqual({ which, ...result }, { which, intact: 0, warned: ["idempotent"] });
      }
      assert.deepEqual(await executor.query("SELECT * FROM marks"), []);
    } finally {
      await close();
    }
  });

  test(`${label}: idempotent() plugins on two stores do not warn if another worker has claimed a message`, async () => {
    const storeWithClaim = new InMemoryStore();
    await storeWithClaim.claim("first", "another worker", 600_000);
    const result = await sendThrough([], [
      idempotent(new InMemoryStore()),
      second.idempotent(storeWithClaim),
    ]);
    assert.deepEqual(result, { intact: 2, warned: [] });
  });

  test(`${label}: otel() warns once when it records twice, in a publisher and in a worker`, async () => {
    const pair = [otel(), second.otel()];
    assert.deepEqual(await sendThrough(pair, pair), UNHARMED, "without a provider");
    await withTracedClient(async ({ spans }) => {
      assert.deepEqual(await sendThrough(pair, []), { intact: 3, warned: ["otel"] });
      assert.deepEqual(await sendThrough([], pair), { intact: 3, warned: ["otel"] });
      // In each of the two runs, both plugins record a span for each of the three messages.
      assert.equal(spans().length, 2 * 2 * 3);
    });
  });

  test(`${label}: two otel() plugins with different tracers do not warn`, async () => {
    const plugins = [otel, second.otel].map((createPlugin) =>
      createPlugin({ tracer: new TracerProvider().getTracer("app") })
    );
    assert.deepEqual(await sendThrough(plugins, plugins), UNHARMED);
  });

  test(`${label}: two otel() plugins with different contracts do not warn`, async () => {
    const contracts = [otel(), second.otel({ contract: "1.9" })];
    await withTracedClient(async () =>
      assert.deepEqual(await sendThrough(contracts, contracts), UNHARMED)
    );
  });

  test(`${label}: a repeated schema() or replayGuard() leaves messages intact, and does not warn`, async () => {
    const plugins = [original, second].flatMap((library) => [
      library.schema(mapProvider({ [URN]: { type: "object", required: ["email"] } })),
      library.replayGuard({ keys: { k1: new Uint8Array(32) } }),
    ]);
    assert.deepEqual(await sendThrough(plugins, plugins), UNHARMED);
  });
}

for (const position of ["first", "second"]) {
  test(`two otel() plugins do not warn if the ${position} is inactive`, async () => {
    const inactive = { ...otel(), active: () => false };
    const pair = position === "first" ? [inactive, otel()] : [otel(), inactive];
    await withTracedClient(async () => assert.deepEqual(await sendThrough(pair, pair), UNHARMED));
  });
}

test("BabelPublisher refuses to encrypt a field twice", async () => {
  const publisher = new BabelPublisher(memory());
  publisher.use(gdpr(protecting("email"))).use(gdpr(protecting("email")));
  await assert.rejects(publisher.publish(URN, USER), ENCRYPTED_TWICE);
  await publisher.close();
});

test("to detect a repeated gdpr(), a publisher decrypts once, and only if two plugins encrypt the same field", async () => {
  const decryptionsAfter = async (earlier: readonly Plugin[]): Promise<number> => {
    const { schemas, cipher: real } = protecting("email", 2);
    let calls = 0;
    const cipher: Cipher = {
      encrypt: (bytes) => real.encrypt(bytes),
      decrypt: (text) => {
        calls++;
        return real.decrypt(text);
      },
    };
    await sendThrough([...earlier, gdpr({ schemas, cipher })], []);
    return calls;
  };
  assert.deepEqual({
    alone: await decryptionsAfter([]),
    otherField: await decryptionsAfter([gdpr(protecting("iban"))]),
    sameField: await decryptionsAfter([gdpr(protecting("email"))]),
  }, { alone: 0, otherField: 0, sameField: 1 });
});

test("withTransaction() finds its store's claim in either of two idempotent() plugins", async () => {
  const { executor, close } = await openSqlite(":memory:");
  try {
    const store = sqlStore(executor);
    await store.migrate();
    const orders = {
      "SQL store second": [new InMemoryStore(), store],
      "SQL store first": [store, new InMemoryStore()],
    };
    for (const [order, stores] of Object.entries(orders)) {
      const outcome = Promise.withResolvers<string>();
      const bq = new BabelQueue(memory(), {
        onEvent(event) {
          if ("messageId" in event) outcome.resolve(event.type);
        },
      });
      for (const each of stores) bq.use(idempotent(each));
      bq.handle(URN, withTransaction(store, () => {}));
      await bq.publish(URN, USER);
      await Promise.all([bq.run(), outcome.promise.then(() => bq.close())]);
      assert.deepEqual({ order, outcome: await outcome.promise }, { order, outcome: "handled" });
    }
  } finally {
    await close();
  }
});
