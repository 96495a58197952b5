/**
 * Several hosts in a URL, and hosts that answer a question wrongly or not at all.
 *
 * @module
 */

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import { type Proxy, startProxy } from "../../../fixtures/brokers/mod.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { eventually } from "../../../fixtures/harness.ts";
import type { Fixture } from "../fixture.ts";
import { broker, it } from "../shared_broker.ts";

async function host(fixture: Fixture): Promise<Proxy> {
  const proxy = await startProxy(broker().port);
  fixture.onClose(() => proxy.close());
  return proxy;
}

it("a client passes a silent and a dead host, and moves on when its own goes down", async (fixture) => {
  const hosts = await Promise.all([0, 1, 2, 3].map(() => host(fixture)));
  const [silent, dead, own, next] = hosts as [Proxy, Proxy, Proxy, Proxy];
  silent.stall();
  dead.refuse();
  const url = `ws://${hosts.map(({ port }) => `127.0.0.1:${port}`).join(",")}`;
  const { bq } = fixture.client({}, { url });
  const handled = new Set<unknown>();
  bq.handle(SAMPLE_URN, ({ n }) => void handled.add(n));
  const run = bq.run();
  await bq.publish(SAMPLE_URN, { n: 1 });
  await eventually(() => handled.has(1));
  own.refuse();
  // A publish on the socket that was cut is uncertain.
  await eventually(() => bq.publish(SAMPLE_URN, { n: 2 }));
  await eventually(() => handled.has(2));
  await eventually(async () => (await bq.size(fixture.queue)).inFlight === 0);
  assert.ok(next.connections > 0);
  await bq.close();
  await run;
});

it("a 404 of a proxy, or for a missing namespace, is no empty queue", async (fixture) => {
  const server = createServer((_, response) => response.writeHead(404).end("<h1>Not Found</h1>"));
  await once(server.listen(0, "127.0.0.1"), "listening");
  fixture.onClose(() => new Promise((resolve) => server.close(resolve).closeAllConnections()));
  const adminUrl = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  for (const options of [{ adminUrl }, { namespace: "nowhere" }]) {
    const transport = await fixture.transport(options);
    await assert.rejects(transport.size(fixture.queue), /answered 404/);
    await assert.rejects(Array.fromAsync(transport.peek(fixture.queue)), /answered 404/);
  }
  assert.equal(await fixture.size(), 0, "a topic that does not exist has no messages");
});

it("a peek at a broker that falls silent fails, and does not end as if complete", async (fixture) => {
  await fixture.createSubscription();
  const proxy = await host(fixture);
  const transport = await fixture.transport({ url: `ws://127.0.0.1:${proxy.port}` });
  await transport.publish(fixture.queue, Array(300).fill({ body: bytes("x") }));
  await assert.rejects(async () => {
    for await (const _ of transport.peek(fixture.queue, { max: 300 })) proxy.stall();
  }, /the broker has stopped responding/);
});
