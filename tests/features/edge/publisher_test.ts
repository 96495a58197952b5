/**
 * Tests `BabelPublisher` (`features/edge/publisher.ts`), the client that can only publish.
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
const tenantPlugin: Plugin = {
  name: "tenant",
  publish: ({ headers }, next) => next({ headers: { ...headers, tenant: "7" } }),
};

/** Returns the messages in `orders`, without the id and creation time, which vary by publish. */
async function peekOrders(transport: ReturnType<typeof memory>) {
  return (await Array.fromAsync(transport.peek("orders"))).map(({ body, headers }) => {
    const { meta: { id: _, created_at: __, ...meta }, ...rest } = JSON.parse(
      new TextDecoder().decode(body),
    );
    return { ...rest, meta, headers };
  });
}

test("BabelPublisher stores the same messages as BabelQueue, given the same plugin", async () => {
  const traceId = "7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b";
  const messagesByClient = [];
  for (const Client of [BabelPublisher, BabelQueue]) {
    const transport = memory();
    const client = new Client(transport, { queue: "orders" }) as BabelPublisher;
    await client.use(tenantPlugin).publish(Order, { id: 1 }, { traceId });
    await client.publishMany([{ message: Order, data: { id: 2 }, traceId }]);
    messagesByClient.push(await peekOrders(transport));
    await client.close();
  }

  const [fromPublisher, fromQueue] = messagesByClient;
  assert.deepEqual(fromPublisher!.map(({ data, headers }) => ({ ...data, ...headers })), [
    { id: 1, tenant: "7" },
    { id: 2, tenant: "7" },
  ]);
  assert.deepEqual(fromPublisher, fromQueue);
});

test("publish() rejects data that does not match the message's schema", async () => {
  const publisher = new BabelPublisher(memory());
  await assert.rejects(publisher.publish(Order, { id: "1" } as never), { code: "invalid_payload" });
  await publisher.close();
});

test("`onEvent` and a plugin both receive the publisher's events", async () => {
  const listener = recorder();
  const pluginListener = recorder();
  const publisher = new BabelPublisher(memory(), { onEvent: listener })
    .use({ name: "log", event: pluginListener });
  await publisher.publish(Order, { id: 1 });
  await publisher.close();
  assert.equal(listener.of("connected").length, 1);
  assert.equal(pluginListener.of("connected").length, 1);
});

test("publish() rejects after close()", async () => {
  const publisher = new BabelPublisher(memory(), { onEvent() {} });
  await publisher.publish(Order, { id: 1 });
  await publisher.close();
  await assert.rejects(publisher.publish(Order, { id: 2 }), { code: "closed" });
});

test("use() passes the transport's name to the plugin's attach()", () => {
  const names: string[] = [];
  new BabelPublisher(memory()).use({
    ...tenantPlugin,
    attach: ({ transport }) => names.push(transport),
  });
  assert.deepEqual(names, ["memory"]);
});

test("the constructor throws for an option that only workers have", () => {
  assert.throws(() => new BabelPublisher(memory(), { maxAttempts: 3 } as never), {
    code: "invalid_option",
  });
});

test("use() throws for a plugin that has only a handle() hook", () => {
  assert.throws(() => new BabelPublisher(memory()).use({ name: "timing", handle() {} }), {
    code: "invalid_option",
  });
});
