/**
 * A list of hosts: fail-over, spreading, and the error when none answers. Proxies to one broker are the nodes.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import type { ConnectionError } from "@bq/core";
import { transportFromUrl } from "@bq/rabbitmq";
import { SAMPLE_URN } from "../../../contract/vectors.ts";
import {
  absentRabbitmq,
  brokerOfFile,
  type Proxy,
  startProxy,
  startRabbitmq,
} from "../../../fixtures/brokers/mod.ts";
import { context } from "../../../fixtures/context.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, withFixture } from "../fixture.ts";

const ignore = await absentRabbitmq({ own: true });
const broker = brokerOfFile(ignore, () => startRabbitmq({ own: true }));

function it(
  name: string,
  work: (fixture: Fixture, nodes: readonly Proxy[], url: string) => Promise<void>,
): void {
  test(name, async () => {
    const nodes = await Promise.all([0, 1, 2].map(() => startProxy(broker().port)));
    const url = `amqp://guest:guest@${nodes.map(({ port }) => `127.0.0.1:${port}`).join(",")}`;
    try {
      await withFixture(broker(), (fixture) => work(fixture, nodes, url));
    } finally {
      await Promise.all(nodes.map((node) => node.close()));
    }
  }, { ignore });
}

const FIRST = context({ random: () => 0 });

// Contract: Q15.
it("transports spread over the nodes", async (fixture, nodes, url) => {
  for (const random of [0, 0.4, 0.99]) {
    await fixture.transport({ url }).open(context({ random: () => random }));
  }
  assert.deepEqual(nodes.map(({ connections }) => connections), [1, 1, 1]);
});

it("one dial passes a node that refuses and one that is silent", async (fixture, nodes, url) => {
  nodes[0]!.refuse();
  nodes[1]!.stall();
  const transport = fixture.transport({ url, connectTimeoutMs: 3_000 });
  await transport.open(FIRST);
  assert.equal(nodes[2]!.connections, 1);
  assert.equal((await transport.size!(fixture.queue)).ready, 0);
});

it("a worker moves on each time its node goes away", async (fixture, nodes, url) => {
  const { bq, seen } = fixture.client({}, fixture.transport({ url }));
  bq.handle(SAMPLE_URN, () => {});
  const run = bq.run();
  for (let round = 1; round <= 3; round++) {
    await bq.publish(SAMPLE_URN, {});
    await eventually(() =>
      new Set(seen.of("handled").map(({ messageId }) => messageId)).size === round
    );
    if (round === 3) break;
    const node = await eventually(() =>
      nodes.find(({ connections }) => connections === 2) ?? false
    );
    (node as Proxy).refuse();
    await eventually(() => seen.of("connected").length > round);
  }
  await bq.stop();
  await run;
});

it(
  "the error names every node, and a refused login is fatal at once",
  async (fixture, nodes, url) => {
    const stranger = fixture.transport({ url: url.replace("guest@", "wrong@") });
    await assert.rejects(stranger.open(FIRST), { fatal: true, message: /Login was refused/ });
    for (const node of nodes) node.refuse();
    await assert.rejects(fixture.transport({ url }).open(FIRST), (error: ConnectionError) => {
      assert.equal(error.fatal, false);
      for (const { port } of nodes) assert.ok(error.message.includes(`127.0.0.1:${port}`));
      return true;
    });
  },
);

it(
  "a peer that ends or ignores a handshake brings no advice to turn TLS off",
  async (fixture, nodes) => {
    nodes[0]!.refuse();
    nodes[1]!.stall();
    for (const { port } of nodes.slice(0, 2)) {
      const url = `amqps://127.0.0.1:${port}`;
      const opened = fixture.transport({ url, connectTimeoutMs: 500 }).open(FIRST);
      await assert.rejects(opened, ({ message }: Error) => !message.includes("amqp://"));
    }
  },
);

it("a tool takes the list in its URL", async ({ queue }, nodes, url) => {
  nodes[0]!.refuse();
  const transport = transportFromUrl(`${url}/%2F?queue_type=quorum`);
  await transport.open(FIRST);
  const size = await transport.size!(queue).finally(() => transport.close());
  assert.deepEqual(size, { ready: 0, delayed: 0, inFlight: 0 });
});
