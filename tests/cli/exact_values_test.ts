/**
 * Tests that `publish`, `dlq edit`, `import` and the inspector's editor send the values that they
 * were given: each number with its _literal_, which is its text in the JSON, and never the
 * placeholder `[encrypted]` (`cli/text/exact_numbers.ts`, `cli/setup/encryption.ts`).
 *
 * @module
 * @level short
 * @portable short
 */

import type { Config } from "@bq/cli";
import { BabelQueue, defineMessage, memory, type Plugin } from "@bq/core";
import { AesGcmCipher, type Cipher, gdpr } from "@bq/core/gdpr";
import { Jobs } from "@bq/core/jobs";
import { planEdit, planImport, search } from "@bq/core/operations";
import { memoryCompanion } from "@bq/core/companion";
import { mapProvider, standardSchema } from "@bq/core/schema";
import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { z } from "zod";
import { bytes, text } from "../fixtures/bytes.ts";
import { assertExitCode } from "./command.ts";
import { test, Visit } from "./inspector/site.ts";
import { ORDER, Shop } from "./shop.ts";

/** Has more digits than a double holds. */
const LONG = "1234567890.123456789";
const cipher = new AesGcmCipher(new Uint8Array(32));
const schemas = mapProvider({ [ORDER]: { properties: { pay: { "x-gdpr-sensitive": true } } } });

function envelopeOf(data: string, more = ""): string {
  const meta = '{"id":"m1","queue":"orders","lang":"php","schema_version":1,"created_at":1}';
  return `{"job":"${ORDER}","trace_id":"t","data":${data},"meta":${meta},"attempts":0${more}}`;
}

function deadLetterOf(data: string): Uint8Array {
  return bytes(envelopeOf(data, ',"dead_letter":{"reason":"failed","original_queue":"orders"}'));
}

function dataOf(body: string | undefined): string | undefined {
  return /"data":(.*),"meta"/s.exec(body ?? "")?.[1];
}

async function shopWithDeadLetter(data: string, config?: Config): Promise<Shop> {
  const shop = new Shop(config);
  const bq = new BabelQueue(memory({ store: shop.store }));
  await bq.publishRaw("orders.dlq", deadLetterOf(data));
  await bq.close();
  return shop;
}

async function sentData(shop: Shop): Promise<string | undefined> {
  return dataOf((await shop.bodies("orders"))[0]);
}

async function sentPlaintext(shop: Shop): Promise<string> {
  return text(await cipher.decrypt((await shop.data("orders"))[0]!["pay"] as string));
}

const COMMAND_EDITS = [
  { stored: '{"a":1}', flags: `--set a=${LONG} --set b=2.0`, sent: `{"a":${LONG},"b":2.0}` },
  { stored: '{"a":1.0,"b":1}', flags: '--patch {"a":1,"b":1.0}', sent: '{"a":1,"b":1.0}' },
  { stored: '{"a":1}', flags: '--patch {"a":{"b":1e2}}', sent: '{"a":{"b":1e2}}' },
  {
    stored: '{"id":1000000000000000001}',
    flags: "--set id=1000000000000000000",
    sent: '{"id":1000000000000000000}',
  },
  {
    stored: `{"l":[{"q":7},{"q":8,"p":${LONG},"r":2.0}]}`,
    flags: "--set l.1.q=9 --unset l.0",
    sent: `{"l":[{"q":9,"p":${LONG},"r":2.0}]}`,
  },
];

for (const { stored, flags, sent } of COMMAND_EDITS) {
  test(`dlq edit ${flags} turns ${stored} into ${sent}`, async () => {
    const shop = await shopWithDeadLetter(stored);
    assertExitCode(await shop.bq(`dlq edit orders.dlq --yes ${flags}`));
    assert.equal(await sentData(shop), sent);
  });
}

test("publish sends the typed literals, and gives the schema parsed numbers", async () => {
  const order = defineMessage(ORDER, z.object({ a: z.number(), b: z.array(z.number()) }));
  const shop = new Shop({ definitions: [order] });
  const data = `{"a":${LONG},"b":[2.0,-0,1E3,5,12345678901234567.89,1e20]}`;
  assertExitCode(await shop.bq(["publish", ORDER, data]));
  assert.equal(await sentData(shop), data);
});

const ENCRYPTING_CONFIGS: Record<string, Config> = {
  "a cipher": { cipher, schemas },
  "the gdpr plugin": { plugins: [gdpr({ cipher, schemas })] },
};

for (const [setup, config] of Object.entries(ENCRYPTING_CONFIGS)) {
  test(`with ${setup}, publish keeps the literals inside an encrypted field`, async () => {
    const shop = new Shop(config);
    assertExitCode(await shop.bq(["publish", ORDER, `{"pay":{"sum":${LONG}},"rate":2.0}`]));
    assert.equal(await sentPlaintext(shop), `{"sum":${LONG}}`);
    assert.match((await sentData(shop))!, /"rate":2\.0}$/);
  });

  test(`with ${setup}, dlq edit keeps the literals inside an encrypted field`, async () => {
    const pay = await cipher.encrypt(new TextEncoder().encode(`{"sum":${LONG},"n":1.0,"rate":1}`));
    const shop = await shopWithDeadLetter(JSON.stringify({ pay }), config);
    assertExitCode(await shop.bq("dlq edit orders.dlq --yes --set pay.rate=2.0"));
    assert.equal(await sentPlaintext(shop), `{"sum":${LONG},"n":1.0,"rate":2.0}`);
  });
}

test("publish sends a date that a plugin adds, with or without encryption", async () => {
  const stamp: Plugin = {
    name: "stamp",
    publish: ({ data }, next) => next({ data: { ...data, at: new Date(0) as never } }),
  };
  for (const config of [{}, { cipher, schemas }]) {
    const shop = new Shop({ ...config, plugins: [stamp] });
    assertExitCode(await shop.bq(["publish", ORDER, '{"pay":1,"at":{"seconds":0}}']));
    assert.equal((await shop.data("orders"))[0]!["at"], "1970-01-01T00:00:00.000Z");
  }
});

/** An integer beyond 2^53 that a number and a `bigint` print alike. */
const ROUND = "100000000000000000000";
const amounts = z.object({ sum: z.number(), id: z.bigint() });

test("publish gives a schema each long integer in the type that it wants", async () => {
  const shop = new Shop({ definitions: [defineMessage(ORDER, amounts)] });
  const data = `{"sum":${ROUND},"id":${ROUND}}`;
  assertExitCode(await shop.bq(["publish", ORDER, data]));
  assert.equal(await sentData(shop), data);

  const { stderr } = await shop.bq(["publish", ORDER, `{"sum":9007199254740993,"id":${ROUND}}`]);
  assert.match(stderr, /sum: the schema wants a number, which would change this integer/);
});

test("dlq edit gives a schema each encrypted long integer in the type that it wants", async () => {
  const plaintext = `{"sum":${ROUND},"id":${ROUND}}`;
  const pay = await cipher.encrypt(new TextEncoder().encode(plaintext));
  const definitions = [defineMessage(ORDER, z.object({ pay: amounts }))];
  const shop = await shopWithDeadLetter(JSON.stringify({ pay }), { cipher, schemas, definitions });
  assertExitCode(await shop.bq("dlq edit orders.dlq --yes --set rate=2"));
  assert.equal(await sentPlaintext(shop), plaintext);
});

test("dlq edit encrypts a literal with the key that a wrapper of gdpr() selects", async () => {
  const customer = new AsyncLocalStorage<string>();
  const keyedCipher: Cipher = {
    encrypt: async (bytes) => `${customer.getStore() ?? "shared"}:${await cipher.encrypt(bytes)}`,
    decrypt: (text) => cipher.decrypt(text.split(":")[1]!),
  };
  const inner = gdpr({ cipher: keyedCipher, schemas });
  const publish: Plugin["publish"] = (message, next) =>
    customer.run(String(message.data["customer"]), () => inner.publish!(message, next));
  const pay = `ada:${await cipher.encrypt(new TextEncoder().encode('{"sum":19.90}'))}`;
  const stored = JSON.stringify({ customer: "ada", pay });
  const shop = await shopWithDeadLetter(stored, { plugins: [{ ...inner, publish }] });

  assertExitCode(await shop.bq("dlq edit orders.dlq --yes --set note=x"));

  const sent = (await shop.data("orders"))[0]!["pay"] as string;
  assert.match(sent, /^ada:/);
  assert.equal(text(await keyedCipher.decrypt(sent)), '{"sum":19.90}');
});

test("publish encrypts with a definition whose schema is too large to inline", async () => {
  const names = [..."abcdefgh"];
  const relations = Object.fromEntries(names.map((name) => [name, { $ref: `#/$defs/${name}` }]));
  const properties = { ...relations, pay: { "x-gdpr-sensitive": true } };
  const $defs = Object.fromEntries(names.map((name) => [name, { properties }]));
  const shape = standardSchema<object>({ properties, $defs }, { onWarning() {} });
  const shop = new Shop({ cipher, definitions: [defineMessage(ORDER, shape)] });
  assertExitCode(await shop.bq(["publish", ORDER, '{"pay":2.0}']));
  assert.equal(await sentPlaintext(shop), "2.0");
});

test("publish --dry-run accepts as many values as the config's limits allow", async () => {
  const shop = new Shop({ options: { limits: { maxValues: 3_000_000 } } });
  const data = `{"a":[${"0,".repeat(2_000_000)}0]}`;
  assertExitCode(await shop.bq(["publish", ORDER, data, "--dry-run"]));
});

const EDITOR_EDITS = [
  { stored: '{"a":1}', from: "1", to: "1.0", sent: '{"a":1.0}' },
  { stored: '{"l":[1.0,5]}', from: "1.0", to: "1", sent: '{"l":[1,5]}' },
  { stored: `{"a":[${LONG},2.50]}`, from: '"a"', to: '"b"', sent: `{"b":[${LONG},2.50]}` },
];

for (const { stored, from, to, sent } of EDITOR_EDITS) {
  test(`replacing ${from} with ${to} in the editor turns ${stored} into ${sent}`, async () => {
    const visit = new Visit();
    await visit.bq.publishRaw("orders.dlq", deadLetterOf(stored));
    const [message] = await Array.fromAsync(search(visit.bq, "orders.dlq"));
    const query = `?queue=orders&ref=${message!.ref}`;
    const editor = await visit.get(`/edit${query}`);
    const shown = /<textarea[^>]*>([^<]*)/.exec(editor.text)![1]!.replaceAll("&quot;", '"');

    const form = { action: "edit", whole: "true", text: shown.replace(from, to) };
    await visit.apply(await visit.post(`/plan${query}`, form));

    assert.equal(dataOf((await visit.bodies("orders"))[0]), sent);
  });
}

const SCRIPTED_EDITS = [
  {
    what: "restores the digits of a long number that moved",
    stored: `{"a":${LONG}}`,
    change: ({ a }: Record<string, unknown>) => ({ b: [a] }),
    sent: `{"b":[${LONG}]}`,
  },
  {
    what: "restores the digits of a moved number that has an exponent but no point",
    stored: '{"a":9007199254740993e-5}',
    change: ({ a }: Record<string, unknown>) => ({ b: a }),
    sent: '{"b":9007199254740993e-5}',
  },
  {
    what: "gives a new number no digits of an equal one that stayed",
    stored: '{"a":0.10000000000000000555}',
    change: (data: object) => ({ ...data, b: 0.1 }),
    sent: '{"a":0.10000000000000000555,"b":0.1}',
  },
  {
    what: "writes a bigint that differs from the old one only beyond a double's precision",
    stored: '{"id":1000000000000000001}',
    change: () => ({ id: 1_000_000_000_000_000_000n }),
    sent: '{"id":1000000000000000000}',
  },
];

for (const { what, stored, change, sent } of SCRIPTED_EDITS) {
  test(`planEdit() ${what}`, async () => {
    const visit = new Visit();
    await visit.bq.publishRaw("orders.dlq", deadLetterOf(stored));
    await (await planEdit(visit.bq, "orders.dlq", { change: change as never })).apply();
    assert.equal(dataOf((await visit.bodies("orders"))[0]), sent);
  });
}

const MASKED_INPUTS = [
  "dlq edit orders.dlq --yes --set to.0=[encrypted]",
  'dlq edit orders.dlq --yes --set to=["[encrypted]"]',
  'dlq edit orders.dlq --yes --not-encrypted --patch {"to":["[encrypted]"]}',
  `publish ${ORDER} {"to":["[encrypted]"]}`,
];

for (const command of MASKED_INPUTS) {
  test(`${command} is refused, and sends nothing`, async () => {
    const shop = await shopWithDeadLetter('{"to":["Ada"]}');
    assert.match((await shop.bq(command)).stderr, /Cannot set data\.to\.0 to '\[encrypted\]'/);
    assert.deepEqual(await shop.bodies("orders"), []);
  });
}

test("dlq edit keeps a stored placeholder, and sets a text that only mentions it", async () => {
  const shop = await shopWithDeadLetter('{"a":"[encrypted]"}');
  assertExitCode(await shop.bq("dlq edit orders.dlq --yes --set b=not-[encrypted]"));
  assert.equal(await sentData(shop), '{"a":"[encrypted]","b":"not-[encrypted]"}');
});

test("planImport() refuses the placeholder in a plain envelope, but not in an export", async () => {
  const { bq } = new Visit();
  const body = envelopeOf('{"to":["[encrypted]"]}');
  await assert.rejects(planImport(bq, () => [body]), /line 1: .*placeholder.*'bq export'/);
  assert.equal((await planImport(bq, () => [JSON.stringify({ queue: "orders", body })])).count, 1);
});

test("jobs show and the inspector print the digits of a bigint in a job's progress", async () => {
  const companion = memoryCompanion();
  const shop = new Shop({ options: { queue: "orders", companion } });
  const visit = new Visit({}, memory({ store: shop.store }), { companion });
  const jobs = new Jobs(visit.bq);
  jobs.handle(ORDER, (_, ctx) => ctx.progress({ id: 9_007_199_254_740_993n }));
  const id = await jobs.publish(ORDER, {});
  await visit.bq.consume({ waitMs: 0 });

  for (const command of [`jobs show ${id}`, `jobs show ${id} --json`]) {
    assert.match(assertExitCode(await shop.bq(command)).stdout, /"id":9007199254740993\b/);
  }
  assert.match((await visit.get(`/jobs?id=${id}`)).text, /9007199254740993/);
});
