/**
 * The client that only publishes.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, type Plugin } from "@bq/core";
import { BabelPublisher, defineMessage } from "@bq/core/edge";
import { recorder } from "@bq/core/testing";
import { z } from "zod";
import { test } from "../../fixtures/harness.ts";

const Order = defineMessage("urn:babel:orders:created", z.object({ id: z.number() }));
const tenant: Plugin = {
  name: "tenant",
  publish: ({ headers }, next) => next({ headers: { ...headers, tenant: "7" } }),
};

async function stored(transport: ReturnType<typeof memory>) {
  return (await Array.fromAsync(transport.peek("orders"))).map(({ body, headers }) => {
    const { meta: { id: _, created_at: __, ...meta }, ...rest } = JSON.parse(
      new TextDecoder().decode(body),
    );
    return { ...rest, meta, headers };
  });
}

test("it stores what a BabelQueue stores, through the same plugins", async () => {
  const traceId = "7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b";
  const found = [];
  for (const Client of [BabelPublisher, BabelQueue]) {
    const transport = memory();
    const client = new Client(transport, { queue: "orders" }) as BabelPublisher;
    await client.use(tenant).publish(Order, { id: 1 }, { traceId });
    await client.publishMany([{ message: Order, data: { id: 2 }, traceId }]);
    found.push(await stored(transport));
    await client.close();
  }
  assert.deepEqual(found[0]!.map(({ data, headers }) => ({ ...data, ...headers })), [
    { id: 1, tenant: "7" },
    { id: 2, tenant: "7" },
  ]);
  assert.deepEqual(found[0], found[1]);
});

test("data that fails its schema is refused", async () => {
  const publisher = new BabelPublisher(memory());
  await assert.rejects(publisher.publish(Order, { id: "1" } as never), { code: "invalid_payload" });
  await publisher.close();
});

test("a listener and a plugin get its events, and a closed client refuses to publish", async () => {
  const [seen, heard] = [recorder(), recorder()];
  const publisher = new BabelPublisher(memory(), { onEvent: seen }).use({
    name: "log",
    event: heard,
  });
  await publisher.publish(Order, { id: 1 });
  await publisher.close();
  assert.deepEqual([seen.of("connected").length, heard.of("connected").length], [1, 1]);
  await assert.rejects(publisher.publish(Order, { id: 2 }), { code: "closed" });
});

test("a plugin learns the name of the transport", () => {
  const names: string[] = [];
  new BabelPublisher(memory()).use({ ...tenant, attach: ({ transport }) => names.push(transport) });
  assert.deepEqual(names, ["memory"]);
});

test("options and plugins of a worker are refused", () => {
  const refusal = { code: "invalid_option" };
  assert.throws(() => new BabelPublisher(memory(), { maxAttempts: 3 } as never), refusal);
  assert.throws(() => new BabelPublisher(memory()).use({ name: "timing", handle() {} }), refusal);
});
