/**
 * Tests queue names on Artemis (`transports/artemis/connecting/addresses.ts` and `policy.ts`).
 *
 * The transport refuses a name that has a special meaning to the broker, before it sends anything.
 * An _address_ routes messages to its queues, and `address::queue` selects one of those queues.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { artemisPolicy } from "../../../../transports/artemis/policy.ts";
import { redrive } from "@bq/core/redrive";
import { bytes } from "../../../fixtures/bytes.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, nativeText, withFixture } from "../fixture.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

function brokerTest(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

const INVALID_NAMES: readonly { queue: string; reason: RegExp }[] = [
  { queue: "", reason: /empty name/ },
  { queue: "#", reason: /wildcards/ },
  { queue: "orders.#", reason: /wildcards/ },
  { queue: "orders*", reason: /wildcards/ },
  { queue: "orders?exclusive=true", reason: /parameters/ },
  { queue: "or\nders", reason: /line break/ },
  { queue: "activemq.management", reason: /internal address of the broker/ },
  { queue: "::", reason: /separates an address from a queue/ },
  { queue: "orders::", reason: /separates an address from a queue/ },
  { queue: "::orders", reason: /separates an address from a queue/ },
  { queue: "a::b::c", reason: /separates an address from a queue/ },
];

brokerTest(
  "publish(), subscribe(), size() and peek() refuse a name with a special meaning, and say why",
  async (fixture) => {
    const transport = await fixture.transport();
    const { signal } = new AbortController();
    for (const { queue, reason } of INVALID_NAMES) {
      const label = `the name ${JSON.stringify(queue)} must be refused with ${reason}`;
      const expectedError = {
        code: "invalid_option",
        message: new RegExp(`^Cannot use (queue '|a queue with).*(${reason.source})`, "s"),
      };
      await assert.rejects(
        transport.publish(queue, [{ body: bytes(SAMPLE_BODY) }]),
        expectedError,
        label,
      );
      const options = { prefetch: 1, receiving: signal, lost: () => {} };
      await assert.rejects(transport.subscribe(queue, options), expectedError, label);
      await assert.rejects(transport.size(queue), expectedError, label);
      await assert.rejects(Array.fromAsync(transport.peek(queue)), expectedError, label);
    }
  },
);

brokerTest("a name with other unusual characters works as an ordinary queue", async (fixture) => {
  const transport = await fixture.transport();
  const prefixes = ["$sys", "$sys.q", "a b", " ", "ö€😀", "a/b", "a>b", "a,b", "a%23", "__proto__"];
  for (const name of prefixes.map((prefix) => `${prefix}${fixture.queue}`)) {
    await transport.publish(name, [{ body: bytes(SAMPLE_BODY) }]);
    const { ready } = await transport.size(name);
    assert.equal(ready, 1, `'${name}' has ${ready} ready messages`);
    const [message = {}] = await fixture.peer.receive(name);
    assert.equal(nativeText(message), SAMPLE_BODY, `'${name}' delivered ${nativeText(message)}`);
  }
});

brokerTest(
  "a dead letter from address::queue goes to a separate address",
  async (fixture) => {
    const address = `address.${fixture.queue}`;
    const queue = `queue.${fixture.queue}`;
    const { bq } = fixture.client({
      queue: `${address}::${queue}`,
      deadLetter: true,
      maxAttempts: 1,
    });
    bq.handle(SAMPLE_URN, () => {
      throw new Error("fails");
    });
    await fixture.peer.send(`${address}::${queue}`, { body: SAMPLE_BODY });
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    const transport = await fixture.transport();
    assert.equal((await transport.size(`${queue}.dlq`)).ready, 1);

    // A dead-letter queue on the same address would receive a share of these messages.
    for (let n = 0; n < 4; n++) await fixture.peer.send(address, { body: SAMPLE_BODY });
    assert.equal((await fixture.peer.receive(`${address}::${queue}`, 4)).length, 4);
  },
);

brokerTest("size() and redrive() accept a name of the form address::queue", async (fixture) => {
  const queue = `shop.${fixture.queue}::${fixture.queue}`;
  const { bq } = fixture.client({ queue });
  await bq.consume({ waitMs: 0 });
  for (let n = 0; n < 5; n++) await bq.publish(SAMPLE_URN, { n });
  assert.equal((await bq.size(queue)).ready, 5);
  assert.equal((await bq.size(`elsewhere::${fixture.queue}`)).ready, 0);

  await redrive(bq, queue, { toQueue: fixture.dead });
  // The broker's counts show acknowledgements a moment late.
  await eventually(async () => {
    assert.equal((await bq.size(queue)).ready, 0);
    assert.equal((await bq.size(fixture.dead)).ready, 5);
  });
});

test("deadLetterQueue() appends its suffix to the queue's name, without the address", () => {
  const { deadLetterQueue } = artemisPolicy();
  assert.equal(deadLetterQueue("orders"), "orders.dlq");
  assert.equal(deadLetterQueue("all::orders", ".dead"), "orders.dead");
});
