/**
 * Names of queues that mean something else to the broker: they are refused before anything is sent.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { artemisPolicy } from "@bq/artemis";
import { redrive } from "@bq/core/redrive";
import { bytes } from "../../../fixtures/bytes.ts";
import { absentArtemis, brokerOfFile, startArtemis } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { eventually, test } from "../../../fixtures/harness.ts";
import { type Fixture, nativeText, withFixture } from "../fixture.ts";

const ignore = await absentArtemis();
const broker = brokerOfFile(ignore, () => startArtemis());

function live(name: string, work: (fixture: Fixture) => Promise<void>): void {
  test(name, () => withFixture(broker().url, work), { ignore });
}

const REFUSED: readonly (readonly [queue: string, why: RegExp])[] = [
  ["", /empty name/],
  ["#", /wildcards/],
  ["orders.#", /wildcards/],
  ["orders*", /wildcards/],
  ["orders?exclusive=true", /parameters/],
  ["or\nders", /line break/],
  ["activemq.management", /internal address of the broker/],
  ["::", /separates an address from a queue/],
  ["orders::", /separates an address from a queue/],
  ["::orders", /separates an address from a queue/],
  ["a::b::c", /separates an address from a queue/],
];

live(
  "a name that the broker takes for something else is refused, with the rule",
  async (fixture) => {
    const transport = await fixture.transport();
    const { signal } = new AbortController();
    for (const [queue, why] of REFUSED) {
      const refused = {
        code: "invalid_option",
        message: new RegExp(`^Cannot use (queue '|a queue with).*(${why.source})`, "s"),
      };
      await assert.rejects(
        transport.publish(queue, [{ body: bytes(SAMPLE_BODY) }]),
        refused,
        queue,
      );
      const options = { prefetch: 1, receiving: signal, lost: () => {} };
      await assert.rejects(transport.subscribe(queue, options), refused, queue);
      await assert.rejects(transport.size(queue), refused, queue);
      await assert.rejects(Array.fromAsync(transport.peek(queue)), refused, queue);
    }
  },
);

live("other names are names, whatever they look like", async (fixture) => {
  const transport = await fixture.transport();
  const names = ["$sys", "$sys.q", "a b", " ", "ö€😀", "a/b", "a>b", "a,b", "a%23", "__proto__"];
  for (const name of names.map((one) => `${one}${fixture.queue}`)) {
    await transport.publish(name, [{ body: bytes(SAMPLE_BODY) }]);
    assert.equal((await transport.size(name)).ready, 1, name);
    const [message = {}] = await fixture.peer.receive(name);
    assert.equal(nativeText(message), SAMPLE_BODY, name);
  }
});

live(
  "the record of a queue on an address of another name goes to an address of its own",
  async (fixture) => {
    const [address, queue] = [`address.${fixture.queue}`, `queue.${fixture.queue}`];
    const { bq } = fixture.client({
      queue: `${address}::${queue}`,
      deadLetter: true,
      maxAttempts: 1,
    });
    bq.handle(SAMPLE_URN, () => {
      throw new Error("fails");
    });
    const send = (): Promise<void> =>
      fixture.peer.send(`${address}::${queue}`, { body: SAMPLE_BODY });
    await send();
    await bq.consume({ maxMessages: 1, waitMs: 10_000 });
    const transport = await fixture.transport();
    assert.equal((await transport.size(`${queue}.dlq`)).ready, 1);
    // What is sent to the address is for the queue alone.
    for (let n = 0; n < 4; n++) await fixture.peer.send(address, { body: SAMPLE_BODY });
    assert.equal((await fixture.peer.receive(`${address}::${queue}`, 4)).length, 4);
  },
);

live("address::queue is counted and redriven", async (fixture) => {
  const queue = `shop.${fixture.queue}::${fixture.queue}`;
  const { bq } = fixture.client({ queue });
  await bq.consume({ waitMs: 0 });
  for (let n = 0; n < 5; n++) await bq.publish(SAMPLE_URN, { n });
  assert.equal((await bq.size(queue)).ready, 5);
  assert.equal((await bq.size(`elsewhere::${fixture.queue}`)).ready, 0);
  await redrive(bq, queue, { toQueue: fixture.dead });
  // The broker's counts show acknowledgements a moment late.
  await eventually(async () => {
    assert.deepEqual([(await bq.size(queue)).ready, (await bq.size(fixture.dead)).ready], [0, 5]);
  });
});

test("the dead-letter queue of address::queue is derived from the queue", () => {
  const { deadLetterQueue } = artemisPolicy();
  assert.equal(deadLetterQueue("orders"), "orders.dlq");
  assert.equal(deadLetterQueue("all::orders", ".dead"), "orders.dead");
});
