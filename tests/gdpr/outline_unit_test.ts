/**
 * Tests that encrypting inside the encoded body (`gdpr/outline.ts`) sends what encrypting a copy of
 * the payload does, and that other plugins cannot tell the two apart.
 *
 * @module
 * @level unit
 */

import type { Plugin } from "@bq/core";
import { gdpr, type MarkedSchema } from "@bq/core/gdpr";
import { mapProvider } from "@bq/core/schema";
import assert from "node:assert/strict";
import { queuedBodies, URN, withClient } from "../fixtures/client.ts";
import { test } from "../fixtures/harness.ts";
import { visibleCipher } from "./visible_cipher.ts";

const MARKED = { "x-gdpr-sensitive": true };
const NAMES = ["a", "data", "7", "größe", 'q"\\', "__proto__", "", "toJSON"];
const LEAVES = [0, -1.5e-7, 2n ** 63n, true, null, "", "抹茶 ☕", '\\"},]', "\\", "\ud83d", "\n"];

/** Reading the data makes the `gdpr` plugin work on a copy. */
const dataReader: Plugin = { name: "reader", publish: ({ data }, next) => data && next() };

function gdprOf(schema: MarkedSchema): Plugin {
  return gdpr({ schemas: mapProvider({ [URN]: schema }), cipher: visibleCipher, onWarning() {} });
}

/** Publishes each payload, and returns the errors, followed by the JSON text of the sent data. */
async function publishWith(plugins: Plugin[], payloads: object[]): Promise<string[]> {
  const outcomes: string[] = [];
  await withClient({}, async ({ bq, transport }) => {
    for (const plugin of plugins) bq.use(plugin);
    await bq.connect();
    for (const data of payloads) {
      await bq.publish(URN, data).catch((error) => outcomes.push(error.message));
    }
    for (const body of await queuedBodies(transport, "shop")) {
      outcomes.push(body.slice(body.indexOf('"data":') + 7, body.lastIndexOf(',"meta":')));
    }
  });
  return outcomes;
}

test("generated payloads give the same bodies and refusals with and without a copy", async () => {
  let seed = 1;
  const below = (limit: number): number => (seed = seed * 48_271 % 2_147_483_647) % limit;
  const membersOf = (create: () => unknown): object =>
    Object.fromEntries(NAMES.filter(() => below(2) === 0).map((name) => [name, create()]));
  const valueOf = (depth: number): unknown => {
    const kind = depth === 0 ? 0 : below(3);
    if (kind === 0) return LEAVES[below(LEAVES.length)];
    const child = (): unknown => valueOf(depth - 1);
    return kind === 1 ? Array.from({ length: below(3) }, child) : membersOf(child);
  };
  const schemaOf = (depth: number): object => {
    const kind = depth === 0 ? 0 : below(4);
    if (kind === 0) return MARKED;
    if (kind === 1) return { type: "array", items: schemaOf(depth - 1) };
    if (kind === 2) return { additionalProperties: schemaOf(depth - 1) };
    return { properties: membersOf(() => schemaOf(depth - 1)) };
  };

  const outcomes: string[] = [];
  for (let round = 0; round < 30; round++) {
    const schema = { properties: membersOf(() => schemaOf(2)) };
    const payloads = Array.from({ length: 20 }, () => membersOf(() => valueOf(3)));
    const fromBody = await publishWith([gdprOf(schema)], payloads);
    assert.deepEqual(fromBody, await publishWith([dataReader, gdprOf(schema)], payloads));
    outcomes.push(...fromBody);
  }
  assert.ok(outcomes.some((outcome) => outcome.includes('"<')));
  assert.ok(outcomes.some((outcome) => outcome.includes("would be sent unencrypted")));
});

const PIN_SCHEMA = { properties: { pin: MARKED } };

test("a later plugin sees the ciphertext, and its changes keep it", async () => {
  const reader: Plugin = {
    name: "later",
    publish: ({ data }, next) => next({ data: { ...data, seen: data["pin"]! } }),
  };
  assert.deepEqual(await publishWith([gdprOf(PIN_SCHEMA), reader], [{ pin: 1 }]), [
    '{"pin":"<1>","seen":"<1>"}',
  ]);
  for (const change of [{ traceId: crypto.randomUUID() }, { traceId: "t" }, { meta: { a: 1 } }]) {
    const changer: Plugin = { name: "changer", publish: (_, next) => next(change) };
    for (const plugins of [[gdprOf(PIN_SCHEMA), changer], [changer, gdprOf(PIN_SCHEMA)]]) {
      assert.deepEqual(await publishWith(plugins, [{ pin: 1 }]), ['{"pin":"<1>"}']);
    }
  }
});

test("a wrapper of the plugin can copy or modify the change that it passes on", async () => {
  const plugin = gdprOf(PIN_SCHEMA);
  const copying: Plugin = {
    ...plugin,
    publish: (message, next) => plugin.publish!(message, (change) => next({ ...change })),
  };
  const modifying: Plugin = {
    ...plugin,
    publish: (message, next) =>
      plugin.publish!(message, (change) => {
        Object.assign(change!.data!, { n: 2 });
        return next(change);
      }),
  };
  assert.deepEqual(await publishWith([copying], [{ pin: 1 }]), ['{"pin":"<1>"}']);
  assert.deepEqual(await publishWith([modifying], [{ pin: 1 }]), ['{"pin":"<1>","n":2}']);
});
