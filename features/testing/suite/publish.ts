/**
 * Transport suite tests for publishing: intact bodies, ordering, delays and rejected publishes.
 *
 * @module
 */

import { systemClock } from "../../../core/clock.ts";
import { BabelQueueError } from "../../../core/errors.ts";
import { settleOne } from "../settle_one.ts";
import { check, equal, rejects } from "./assert.ts";
import { bytes, envelope, text, URN } from "./bodies.ts";
import type { SuiteTest } from "./test_function.ts";
import { type Fixture, waitForCount } from "./fixture.ts";

function expectErrorCode(error: Error, code: string, operation: string): void {
  check(error instanceof BabelQueueError, `${operation} rejects with a BabelQueueError`);
  equal(error.code, code, `the error code of ${operation}`);
}

/**
 * Publishes numbered messages, half as a batch and half one by one. Returns their numbers in the
 * order in which a worker handled them.
 */
async function observeOrder(fixture: Fixture, count: number, key?: string): Promise<number[]> {
  const client = fixture.createClient({ deadLetter: true });
  const handledNumbers: number[] = [];
  client.bq.handle(URN, ({ n }) => {
    handledNumbers.push(Number(n));
  });
  const keyOption = key === undefined ? {} : { key };
  const items = Array.from(
    { length: count },
    (_, n) => ({ message: URN, data: { n }, ...keyOption }),
  );
  await client.bq.publishMany(items.slice(0, count / 2));
  for (const { data } of items.slice(count / 2)) await client.bq.publish(URN, data, keyOption);
  const worker = fixture.startWorker(client);
  await waitForCount("messages are handled", count, () => handledNumbers.length);
  await worker.stop();
  return handledNumbers;
}

export const publishTests: readonly SuiteTest[] = [
  {
    title: "publish() gives the id of a message that the broker has",
    async run(fixture) {
      const { bq } = fixture.createClient();
      const data = { order_id: 1042, text: 'grüß "Gott" \u{1f600}', list: [1, null, { a: [] }] };
      const id = await bq.publish(URN, data, { traceId: "trace-7" });
      const [delivery] = await fixture.receiveAndAck(fixture.queue, 1);
      const message = JSON.parse(text(delivery!.body));
      equal(message.meta.id, id, "meta.id");
      equal(message.meta.queue, fixture.queue, "meta.queue");
      equal(message.job, URN, "the envelope's job field");
      equal(message.trace_id, "trace-7", "the envelope's trace_id field");
      equal(message.data, data, "the envelope's data field");
      equal(message.attempts, 0, "the envelope's attempts field");
    },
  },
  {
    title: "a body arrives byte for byte",
    async run(fixture) {
      const { bq } = fixture.createClient();
      // Parsing and re-encoding this JSON would change its numbers, escapes and whitespace.
      const body = bytes(envelope(fixture.queue, {
        data: '{"n":12345678901234567890,"r":1.0,"s":"\\u00e9\\/","e":{},"w": [ 1 ]}',
        extra: '"extra_top":{"b":1,"a":2},',
      }));
      await bq.publishRaw(fixture.queue, body);
      const [delivery] = await fixture.receiveAndAck(fixture.queue, 1);
      equal(delivery!.body, body, "the delivery's body");
      equal(delivery!.queue, fixture.queue, "the delivery's queue");
    },
  },
  {
    title: "a large body arrives byte for byte, and its handler gets it",
    async run(fixture) {
      const client = fixture.createClient({ deadLetter: true });
      const overheadBytes = bytes(envelope(fixture.queue, { data: '{"s":""}' })).length;
      const filler = "0123456789abcdef".repeat(Math.ceil(fixture.features.bodyBytes / 16))
        .slice(0, fixture.features.bodyBytes - overheadBytes);
      let receivedText: unknown;
      client.bq.handle(URN, ({ s }) => {
        receivedText = s;
      });
      await client.bq.publishRaw(
        fixture.queue,
        bytes(envelope(fixture.queue, { data: `{"s":"${filler}"}` })),
      );
      const worker = fixture.startWorker(client);
      await client.events.waitFor("handled");
      await worker.stop();
      check(receivedText === filler, "the handler receives the large payload unchanged");
    },
  },
  {
    title: "a body of any bytes arrives as it is, or is refused where only text travels",
    async run(fixture) {
      const { bq } = fixture.createClient();
      const body = Uint8Array.from({ length: 512 }, (_, index) => index & 0xff);
      const pendingPublish = bq.publishRaw(fixture.queue, body);
      if (!fixture.features.binaryBodies) {
        const error = await rejects(pendingPublish, "a publish of a binary body");
        check(
          error instanceof BabelQueueError,
          "a publish of a binary body rejects with a BabelQueueError",
        );
        return await fixture.expectEmpty();
      }
      await pendingPublish;
      const [delivery] = await fixture.receiveAndAck(fixture.queue, 1);
      equal(delivery!.body, body, "the delivery's body");
    },
  },
  {
    title: "the order of publishing is kept as far as the transport says",
    async run(fixture) {
      const { capabilities } = fixture;
      const count = 40;
      const handledNumbers = await observeOrder(
        fixture,
        count,
        capabilities.order === "key" ? "one" : undefined,
      );
      if (capabilities.order === "none") handledNumbers.sort((left, right) => left - right);
      equal(
        handledNumbers,
        Array.from({ length: count }, (_, n) => n),
        "the sequence numbers of the handled messages",
      );
    },
  },
  {
    title: "publishes at the same time are all confirmed and all arrive",
    async run(fixture) {
      const { bq } = fixture.createClient();
      const ids = await Promise.all(
        Array.from({ length: 50 }, (_, n) => bq.publish(URN, { n })),
      );
      const deliveries = await fixture.receiveAndAck(fixture.queue, 50);
      const arrivedIds = deliveries.map(({ body }) => JSON.parse(text(body)).meta.id);
      equal(arrivedIds.sort(), ids.sort(), "the ids of the received messages");
    },
  },
  {
    title: "publishMany() gives the ids in the order given",
    async run(fixture) {
      const { bq } = fixture.createClient();
      const items = Array.from({ length: 5 }, (_, n) => ({ message: URN, data: { n } }));
      const ids = await bq.publishMany(items);
      const deliveries = await fixture.receiveAndAck(fixture.queue, 5);
      const messages = deliveries.map(({ body }) => JSON.parse(text(body)));
      const sortedMessages = messages.sort((left, right) => left.data.n - right.data.n);
      equal(
        sortedMessages.map((message) => message.meta.id),
        ids,
        "the received ids (sorted into publishMany()'s input order)",
      );
    },
  },
  {
    title: "a delayed message comes in its time, or is refused where publishes cannot be delayed",
    async run(fixture) {
      const { publishDelay } = fixture.capabilities;
      const { bq } = fixture.createClient();
      if (publishDelay.kind === "none") {
        const error = await rejects(bq.publish(URN, {}, { delayMs: 1 }), "a delayed publish");
        expectErrorCode(error, "unsupported", "a delayed publish");
        return await fixture.expectEmpty();
      }
      const delayMs = publishDelay.kind === "tiers" ? publishDelay.tiersMs[0]! : fixture.delayMs;
      const minWaitMs = delayMs - fixture.features.clockMs;
      const key = "one";
      const { subscription, take } = await fixture.subscribe();
      await bq.connect();
      // The two messages below must overtake this long-delayed one, however slow the machine is.
      if (publishDelay.kind === "native") {
        await bq.publish(URN, { name: "last" }, { key, delayMs: 300_000 });
      }
      const sentAtMs = systemClock.elapsed();
      await bq.publish(URN, { name: "delayed" }, { key, delayMs });
      await bq.publish(URN, { name: "ready" }, { key });
      // A broker with _tiers_ offers only fixed delays, which may all be short. There, "ready" must
      // overtake "delayed", but only if it was published before the delay could have elapsed.
      const mustOvertake = publishDelay.kind === "tiers" &&
        systemClock.elapsed() - sentAtMs < minWaitMs;
      const arrivedNames: string[] = [];
      let waitedMs = 0;
      while (arrivedNames.length < 2) {
        const [delivery] = await take(1);
        arrivedNames.push(JSON.parse(text(delivery!.body)).data.name);
        if (arrivedNames.at(-1) === "delayed") waitedMs = systemClock.elapsed() - sentAtMs;
        await settleOne(subscription, delivery!, { kind: "ack" });
      }
      equal(arrivedNames.toSorted(), ["delayed", "ready"], "the names of the received messages");
      if (mustOvertake) equal(arrivedNames[0], "ready", "the name of the first message received");
      check(
        waitedMs >= minWaitMs,
        `the message is delayed by at least ${minWaitMs} ms, but it arrived after ${waitedMs} ms`,
      );
    },
  },
  {
    title: "a delay beyond the transport's maximum is refused, and nothing is sent",
    async run(fixture) {
      const { publishDelay } = fixture.capabilities;
      const { bq } = fixture.createClient();
      const maxDelayMs = publishDelay.kind === "native"
        ? publishDelay.maxMs
        : publishDelay.kind === "tiers"
        ? publishDelay.tiersMs.at(-1)
        : 0;
      // If there is no maximum, test a negative delay instead.
      const invalidDelayMs = maxDelayMs === undefined ? -1 : maxDelayMs + 1;
      const error = await rejects(
        bq.publish(URN, {}, { delayMs: invalidDelayMs }),
        `a publish with a delay of ${invalidDelayMs} ms`,
      );
      expectErrorCode(
        error,
        invalidDelayMs < 0 ? "invalid_option" : "unsupported",
        "a publish with an out-of-range delay",
      );
      await fixture.expectEmpty();
    },
  },
  {
    title: "a publish whose signal is aborted rejects and sends nothing",
    async run(fixture) {
      const { bq } = fixture.createClient();
      await bq.connect();
      await rejects(
        bq.publish(URN, {}, { signal: AbortSignal.abort() }),
        "a publish with an aborted signal",
      );
      await fixture.expectEmpty();
    },
  },
  {
    title: "publish() after close() rejects",
    async run(fixture) {
      const { bq } = fixture.createClient();
      await bq.publish(URN, {});
      await bq.close();
      expectErrorCode(
        await rejects(bq.publish(URN, {}), "publish() after close()"),
        "closed",
        "publish() after close()",
      );
    },
  },
];
