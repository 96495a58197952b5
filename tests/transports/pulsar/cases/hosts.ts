/**
 * Tests failover between the hosts of a URL, and hosts that respond wrongly or not at all
 * (`connecting/hosts.ts`, `clients/admin_api.ts` and `clients/reader.ts` in `transports/pulsar`).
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

/** Starts a proxy to the shared broker, which acts as one host of a cluster. */
async function startHost(fixture: Fixture): Promise<Proxy> {
  const proxy = await startProxy(broker().port);
  fixture.onClose(() => proxy.close());
  return proxy;
}

it("a client skips a silent host and a dead host, and fails over when its current host goes down", async (fixture) => {
  const hosts = await Promise.all([0, 1, 2, 3].map(() => startHost(fixture)));
  const [silent, dead, current, spare] = hosts as [Proxy, Proxy, Proxy, Proxy];
  silent.stall();
  dead.refuse();
  const url = `ws://${hosts.map(({ port }) => `127.0.0.1:${port}`).join(",")}`;
  const { bq } = fixture.client({}, { url });
  const handled = new Set<unknown>();
  bq.handle(SAMPLE_URN, ({ n }) => void handled.add(n));
  const run = bq.run();
  await bq.publish(SAMPLE_URN, { n: 1 });
  await eventually(() => handled.has(1));

  current.refuse();
  // A publish on the socket that was cut is uncertain.
  await eventually(() => bq.publish(SAMPLE_URN, { n: 2 }));
  await eventually(() => handled.has(2));
  await eventually(async () => (await bq.size(fixture.queue)).inFlight === 0);
  assert.ok(spare.connections > 0, `the spare host has ${spare.connections} connections`);
  await bq.close();
  await run;
});

it("size() and peek() reject on a 404 from a proxy or for a missing namespace, but a missing topic counts as empty", async (fixture) => {
  const server = createServer((_, response) => response.writeHead(404).end("<h1>Not Found</h1>"));
  await once(server.listen(0, "127.0.0.1"), "listening");
  fixture.onClose(() => new Promise((resolve) => server.close(resolve).closeAllConnections()));
  const adminUrl = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  for (const options of [{ adminUrl }, { namespace: "nowhere" }]) {
    const transport = await fixture.transport(options);
    const expectation = `must report the 404 with ${JSON.stringify(options)}`;
    await assert.rejects(transport.size(fixture.queue), /answered 404/, `size() ${expectation}`);
    await assert.rejects(
      Array.fromAsync(transport.peek(fixture.queue)),
      /answered 404/,
      `peek() ${expectation}`,
    );
  }
  assert.equal(await fixture.size(), 0, "a topic that does not exist has no messages");
});

it("peek() rejects if the broker stops responding partway through", async (fixture) => {
  await fixture.createSubscription();
  const proxy = await startHost(fixture);
  const transport = await fixture.transport({ url: `ws://127.0.0.1:${proxy.port}` });
  // The broker sends 100 messages ahead, so most of these have not arrived when the proxy stalls.
  await transport.publish(fixture.queue, Array(300).fill({ body: bytes("x") }));
  await assert.rejects(async () => {
    for await (const _ of transport.peek(fixture.queue, { max: 300 })) proxy.stall();
  }, /the broker has stopped responding/);
});
