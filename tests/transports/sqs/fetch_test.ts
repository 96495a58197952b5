/**
 * Tests `sqsFetch()` (`transports/sqs/fetch/`), which publishes without the AWS SDK. It must write
 * the same messages and report the same errors as `sqs()`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import type { Outgoing, PublishOutcome, Transport, TransportEvent } from "@bq/core/transport";
import { sqsFetch, type SqsFetchOptions } from "@bq/sqs/fetch";
import { bytes, text } from "../../fixtures/bytes.ts";
import { absentSqs, brokerOfFile, startProxy, startSqs } from "../../fixtures/brokers/mod.ts";
import { context } from "../../fixtures/context.ts";
import { test } from "../../fixtures/harness.ts";
import { absentWorkerd, startWorkerd } from "../../fixtures/workerd_program.ts";
import type { EdgeOrder, EdgeResult } from "../../platforms/programs/edge_publish.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import { type Fixture, withFixture } from "./fixture.ts";
import { CREDENTIALS } from "./harness.ts";

const ignore = await absentSqs();
const broker = brokerOfFile(ignore, () => startSqs());

const optionsOf = (url: string, overrides: Partial<SqsFetchOptions> = {}): SqsFetchOptions => ({
  url: `sqs://us-east-1?endpoint=${encodeURIComponent(url)}`,
  credentials: CREDENTIALS,
  ...overrides,
});

async function withFetchTransport(
  options: SqsFetchOptions,
  work: (transport: Transport, events: readonly TransportEvent[]) => Promise<void>,
): Promise<void> {
  const events: TransportEvent[] = [];
  const transport = sqsFetch(options);
  await transport.open(context({ emit: (event) => events.push(event) }));
  try {
    await work(transport, events);
  } finally {
    await transport.close();
  }
}

/** Describes an outcome without its causes. */
function summarize(outcome: PublishOutcome | undefined): unknown {
  if (outcome === undefined || outcome.status === "confirmed") return outcome;
  const { name, message, code, fatal } = outcome.error as Error & {
    code?: string;
    fatal?: boolean;
  };
  return { status: outcome.status, name, message, code, fatal };
}

const MESSAGES: readonly Outgoing[] = [
  { body: bytes(SAMPLE_BODY), headers: { tenant: "7", "x-a.b": "ž" } },
  { body: bytes("not an envelope") },
  { body: bytes(SAMPLE_BODY), headers: { "bq-job": "urn:forged", "not allowed": "1" } },
];

for (const fifo of [false, true]) {
  const kind = fifo ? "FIFO" : "standard";
  test(
    `SQS over fetch: a ${kind} queue gets the same bodies, attributes and group ids as from sqs()`,
    async () => {
      await withFixture(broker().url, async (fixture) => {
        const messages = fifo ? MESSAGES.map((message) => ({ ...message, key: "a" })) : MESSAGES;
        const writtenBySdk: unknown[] = [];
        const writtenByFetch: unknown[] = [];
        const publishAndCollect = async (
          transport: Transport,
          written: unknown[],
        ): Promise<void> => {
          for (const [index, message] of messages.entries()) {
            // A FIFO queue drops a second message with the same id.
            const body = text(message.body)
              .replace(/"id":"[^"]+"/, `"id":"${kind}-${index}"`);
            const sent = { ...message, body: bytes(body) };
            const outcomes = await transport.publish(fixture.queue, [sent]);
            assert.deepEqual(outcomes, [{ status: "confirmed" }]);
            const { Body, MessageAttributes, Attributes } = await fixture.take();
            written.push({ Body, MessageAttributes, groupId: Attributes?.["MessageGroupId"] });
          }
        };
        await publishAndCollect(await fixture.transport(), writtenBySdk);

        // Recreate the queue, so that a FIFO queue accepts the same ids again.
        await fixture.peer.deleteQueue(fixture.queue);
        await fixture.peer.create(fixture.queue);
        await withFetchTransport(
          optionsOf(broker().url),
          (transport) => publishAndCollect(transport, writtenByFetch),
        );
        assert.deepEqual(writtenByFetch, writtenBySdk);
        assert.equal(writtenBySdk.length, 3);
      }, { fifo });
    },
    { ignore },
  );
}

test(
  "SQS over fetch: one invalid message of 25 fails alone",
  async () => {
    await withFixture(broker().url, async (fixture) => {
      await withFetchTransport(optionsOf(broker().url), async (transport) => {
        // SQS forbids the character U+0001.
        const bodies = Array.from(
          { length: 25 },
          (_, n) => bytes(n === 7 ? "a\u0001" : SAMPLE_BODY),
        );
        const outcomes = await transport.publish(fixture.queue, bodies.map((body) => ({ body })));
        assert.deepEqual(
          outcomes.map(({ status }) => status === "confirmed"),
          bodies.map((_, n) => n !== 7),
        );
        assert.equal((await fixture.peer.size(fixture.queue)).ready, 24);
      });
    });
  },
  { ignore },
);

/** Asserts that a publish has the same outcome on both transports, and returns that outcome. */
async function assertSameOutcome(
  fixture: Fixture,
  message: Outgoing,
  queue: string = fixture.queue,
  overrides: Partial<SqsFetchOptions> = {},
): Promise<unknown> {
  const sdkTransport = await fixture.transport(fixture.make(overrides as object));
  const attempt = async (transport: Transport): Promise<unknown> => {
    try {
      return summarize((await transport.publish(queue, [message]))[0]);
    } catch (error) {
      return summarize({ status: "failed", error: error as Error });
    }
  };
  const sdkOutcome = await attempt(sdkTransport);
  await withFetchTransport(optionsOf(fixture.url, overrides), async (transport) => {
    assert.deepEqual(await attempt(transport), sdkOutcome);
  });
  return sdkOutcome;
}

test("SQS over fetch: an invalid publish fails with the same error as on sqs()", async () => {
  await withFixture(broker().url, async (fixture) => {
    const refusalOf = async (
      message: Outgoing,
      queue?: string,
      overrides?: Partial<SqsFetchOptions>,
    ) =>
      await assertSameOutcome(fixture, message, queue, overrides) as {
        code: string;
        fatal?: boolean;
        message: string;
      };

    // SQS delays a message by at most 900 s.
    const longDelay = await refusalOf({ body: bytes(SAMPLE_BODY), delayMs: 900_001 });
    const forbiddenCharacter = await refusalOf({ body: bytes("\u0001") });
    const emptyBody = await refusalOf({ body: new Uint8Array() });
    const tooLarge = await refusalOf({ body: bytes("x".repeat(2_000)) }, fixture.queue, {
      maxMessageBytes: 1_024,
    });
    const missingQueue = await refusalOf({ body: bytes(SAMPLE_BODY) }, "no-such-queue");
    const emptyQueueName = await refusalOf({ body: bytes(SAMPLE_BODY) }, "");

    assert.equal(longDelay.code, "unsupported");
    assert.equal(forbiddenCharacter.code, "publish_failed");
    assert.equal(emptyBody.code, "publish_failed");
    assert.equal(tooLarge.code, "publish_failed");
    assert.equal(emptyQueueName.code, "invalid_option");
    assert.equal(missingQueue.code, "connection");
    assert.equal(missingQueue.fatal, true);
    assert.match(missingQueue.message, /no-such-queue.*does not exist in this region/s);
  });
}, { ignore });

test("SQS over fetch: a message published with delayMs is delayed", async () => {
  await withFixture(broker().url, async (fixture) => {
    await withFetchTransport(optionsOf(broker().url), async (transport) => {
      await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY), delayMs: 600_000 }]);
      assert.deepEqual(await fixture.peer.size(fixture.queue), {
        ready: 0,
        delayed: 1,
        inFlight: 0,
      });
    });
  });
}, { ignore });

test(
  "SQS over fetch: a publish whose response is cut off is uncertain, and the next publish is confirmed",
  async () => {
    await withFixture(broker().url, async (fixture) => {
      const proxy = await startProxy(broker().port);
      try {
        const url = `http://127.0.0.1:${proxy.port}`;
        await withFetchTransport(
          optionsOf(url, { prefix: `${url}/000000000000` }),
          async (transport) => {
            const cut = proxy.cutAnswer();
            const [outcome] = await transport.publish(fixture.queue, [{
              body: bytes(SAMPLE_BODY),
            }]);
            await cut;
            assert.equal(outcome?.status, "uncertain");
            const nextOutcomes = await transport.publish(fixture.queue, [{
              body: bytes(SAMPLE_BODY),
            }]);
            assert.deepEqual(nextOutcomes, [{ status: "confirmed" }]);
          },
        );
      } finally {
        await proxy.close();
      }
    });
  },
  { ignore },
);

test(
  "SQS over fetch: a credentials function is retried if it throws, but an invalid result fails the publish",
  async () => {
    await withFixture(broker().url, async (fixture) => {
      let calls = 0;
      const flaky = (): typeof CREDENTIALS => {
        calls++;
        if (calls === 1) throw new Error("the role cannot be reached");
        return CREDENTIALS;
      };
      await withFetchTransport(
        optionsOf(broker().url, { credentials: flaky }),
        async (transport) => {
          const outcomes = await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
          assert.deepEqual(outcomes, [{ status: "confirmed" }]);
        },
      );

      const withoutSecret = (): never => ({ accessKeyId: "a" }) as never;
      await withFetchTransport(
        optionsOf(broker().url, { credentials: withoutSecret }),
        async (transport) => {
          const [outcome] = await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
          assert.match(JSON.stringify(summarize(outcome)), /'secretAccessKey' has to be a string/);
        },
      );
    });
  },
  { ignore },
);

test("SQS over fetch: an invalid option throws an error that names the option, but no secret", () => {
  const secret = "very-secret";
  const creatingWith = (options: object): () => void => () => sqsFetch(options as SqsFetchOptions);
  const credentials = CREDENTIALS;
  assert.throws(
    creatingWith({ url: "sqs://", credentials }),
    /'url': the URL must specify the region/,
  );
  assert.throws(
    creatingWith({ url: "sqs://r" }),
    /'credentials': this transport does not read environment variables/,
  );
  assert.throws(creatingWith({ url: "sqs://r", credentials, waitTimeMs: 1 }), /'waitTimeMs'/);
  for (const name of ["accessKeyId", "secretAccessKey", "sessionToken"]) {
    assert.throws(
      creatingWith({ url: "sqs://r", credentials: { ...credentials, [name]: `${secret}\n` } }),
      { message: new RegExp(`^(?!.*${secret}).*'${name}'.*line break`) },
    );
  }
  assert.throws(
    creatingWith({ url: "sqs://r", credentials: { accessKeyId: secret, secretAccessKey: 7 } }),
    (error: Error) => /'secretAccessKey'/.test(error.message) && !error.message.includes(secret),
  );
});

test("SQS over fetch: run() rejects immediately, and says which package can consume", async () => {
  const bq = new BabelQueue(sqsFetch(optionsOf("http://127.0.0.1:1")), { onEvent() {} });
  bq.handle(SAMPLE_URN, () => {});
  await assert.rejects(bq.run(), {
    code: "unsupported",
    message: /'@bq\/sqs\/fetch' can only publish; to run a worker, use '@bq\/sqs'/,
  });
  await bq.close();
});

test(
  "SQS over fetch: in workerd, valid messages are published and failures report their cause",
  async () => {
    await withFixture(broker().url, async (fixture) => {
      await inWorkerd(async (publish) => {
        const options = optionsOf(broker().url);
        const { queue } = fixture;
        // Take the message of `sqs()` while it is the only one on the queue.
        await (await fixture.transport()).publish(queue, [{
          body: bytes(SAMPLE_BODY),
          headers: { tenant: "7" },
        }]);
        const writtenBySdk = await fixture.take();

        const messages = Array.from(
          { length: 12 },
          () => ({ body: SAMPLE_BODY, headers: { tenant: "7" } }),
        );
        assert.deepEqual(
          await publish({ transport: "sqs", options, queue, messages }),
          messages.map(() => null),
        );
        const { Body, MessageAttributes } = await fixture.take();
        assert.equal(Body, SAMPLE_BODY);
        assert.deepEqual(MessageAttributes, writtenBySdk.MessageAttributes);
        // Workerd has published 12 messages and `sqs()` one, and two were taken.
        assert.equal((await fixture.peer.size(queue)).ready, 11);

        const body = SAMPLE_BODY;
        const [missingQueue] = await publish({
          transport: "sqs",
          options,
          queue: "none",
          messages: [{ body }],
        });
        assert.match(missingQueue!.message, /does not exist in this region/);

        const [longDelay] = await publish({
          transport: "sqs",
          options,
          queue,
          messages: [{ body, delayMs: 1e9 }],
        });
        assert.equal(longDelay!.code, "unsupported");

        const unreachable = optionsOf("http://127.0.0.1:1");
        const [noConnection] = await publish({
          transport: "sqs",
          options: unreachable,
          queue,
          timeoutMs: 2_000,
          messages: [{ body }],
        });
        assert.ok(
          ["connection", "publish_failed"].includes(noConnection!.code),
          JSON.stringify(noConnection),
        );
      });
    });
  },
  { ignore: ignore || absentWorkerd(), timeoutMs: 120_000 },
);

/** Gives `work` a function that publishes from workerd. Each result is an error or null. */
async function inWorkerd(
  work: (publish: (order: EdgeOrder) => Promise<EdgeResult[]>) => Promise<void>,
): Promise<void> {
  const worker = await startWorkerd("tests/platforms/programs/edge_publish.ts");
  try {
    await work(async (order) => {
      const response = await fetch(worker.url, { method: "POST", body: JSON.stringify(order) });
      const text = await response.text();
      assert.equal(response.status, 200, text + worker.log());
      return JSON.parse(text) as EdgeResult[];
    });
  } finally {
    await worker.stop();
  }
}
