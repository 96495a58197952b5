/**
 * Tests a URL that lists several cluster nodes (`transports/rabbitmq/connecting/nodes.ts`): the
 * choice of a node, failover, and the error if no node responds.
 *
 * Each of the three _nodes_ is a proxy to the same broker. After `refuse()` it closes every
 * connection, and after `stall()` it stays silent.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import type { ConnectionError } from "@bq/core";
import { rabbitmq } from "@bq/rabbitmq";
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

const START_AT_FIRST_NODE = context({ random: () => 0 });

// Contract: Q15.
it(
  "each transport starts at a random node, so that transports spread over the cluster",
  async (fixture, nodes, url) => {
    // The node's index is floor(random * 3).
    for (const random of [0, 0.4, 0.99]) {
      await fixture.transport({ url }).open(context({ random: () => random }));
    }
    assert.deepEqual(nodes.map(({ connections }) => connections), [1, 1, 1]);
  },
);

it(
  "open() skips a refusing node and a silent node, and connects to the third",
  async (fixture, nodes, url) => {
    nodes[0]!.refuse();
    nodes[1]!.stall();
    const transport = fixture.transport({ url, connectTimeoutMs: 3_000 });
    await transport.open(START_AT_FIRST_NODE);
    assert.equal(nodes[2]!.connections, 1);
    assert.equal((await transport.size!(fixture.queue)).ready, 0);
  },
);

it("a worker fails over each time its node goes down", async (fixture, nodes, url) => {
  const { bq, seen } = fixture.client({}, fixture.transport({ url }));
  bq.handle(SAMPLE_URN, () => {});
  const run = bq.run();
  for (let round = 1; round <= 3; round++) {
    await bq.publish(SAMPLE_URN, {});
    await eventually(() =>
      new Set(seen.of("handled").map(({ messageId }) => messageId)).size === round
    );
    if (round === 3) break;

    // The worker's node has both its publishing and its receiving connection.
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
  "a refused login is immediately fatal, but if all nodes are down, the error is temporary and names each node",
  async (fixture, nodes, url) => {
    // The predicate only records traffic, so no answer is cut.
    const dialledNodes = new Set<number>();
    for (const [index, node] of nodes.entries()) {
      void node.cutAnswer({
        request() {
          dialledNodes.add(index);
          return false;
        },
      });
    }
    const wrongPassword = fixture.transport({ url: url.replace("guest@", "wrong@") });
    await assert.rejects(wrongPassword.open(START_AT_FIRST_NODE), {
      fatal: true,
      message: /Login was refused/,
    });
    assert.deepEqual([...dialledNodes], [0]);

    for (const node of nodes) node.refuse();
    await assert.rejects(
      fixture.transport({ url }).open(START_AT_FIRST_NODE),
      (error: ConnectionError) => {
        assert.equal(error.fatal, false);
        for (const { port } of nodes) {
          assert.ok(
            error.message.includes(`127.0.0.1:${port}`),
            `port ${port} is missing: ${error}`,
          );
        }
        return true;
      },
    );
  },
);

it(
  "if a server closes or ignores the TLS handshake, the error does not suggest amqp://",
  async (fixture, nodes) => {
    nodes[0]!.refuse();
    nodes[1]!.stall();
    for (const { port } of nodes.slice(0, 2)) {
      const url = `amqps://127.0.0.1:${port}`;
      const opened = fixture.transport({ url, connectTimeoutMs: 500 }).open(START_AT_FIRST_NODE);
      await assert.rejects(opened, ({ message }: Error) => {
        assert.ok(!message.includes("amqp://"), message);
        return true;
      });
    }
  },
);

it(
  "a URL may have a list of nodes, and skips a node that is down",
  async ({ queue }, nodes, url) => {
    nodes[0]!.refuse();
    const transport = rabbitmq(`${url}/%2F?queue_type=quorum`);
    await transport.open(START_AT_FIRST_NODE);
    const size = await transport.size!(queue).finally(() => transport.close());
    assert.deepEqual(size, { ready: 0, delayed: 0, inFlight: 0 });
  },
);
