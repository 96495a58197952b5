/**
 * Compares `sqsFetch()` with `sqs()`: the same messages, refusals and outcomes.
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

const optionsOf = (url: string, more: Partial<SqsFetchOptions> = {}): SqsFetchOptions => ({
  url: `sqs://us-east-1?endpoint=${encodeURIComponent(url)}`,
  credentials: CREDENTIALS,
  ...more,
});

async function using(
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
function said(outcome: PublishOutcome | undefined): unknown {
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
  test(`SQS over fetch: a ${kind} queue gets what the transport on the SDK writes`, async () => {
    await withFixture(broker().url, async (fixture) => {
      const both: unknown[][] = [];
      const messages = fifo ? MESSAGES.map((message) => ({ ...message, key: "a" })) : MESSAGES;
      const write = async (transport: Transport): Promise<void> => {
        const written: unknown[] = [];
        for (const [index, message] of messages.entries()) {
          // A FIFO queue drops a second message with the same id.
          const body = text(message.body)
            .replace(/"id":"[^"]+"/, `"id":"${kind}-${index}"`);
          const sent = { ...message, body: bytes(body) };
          const outcomes = await transport.publish(fixture.queue, [sent]);
          assert.deepEqual(outcomes, [{ status: "confirmed" }]);
          const { Body, MessageAttributes, Attributes } = await fixture.take();
          written.push([Body, MessageAttributes, Attributes?.["MessageGroupId"]]);
        }
        both.push(written);
      };
      await write(await fixture.transport());
      await fixture.peer.deleteQueue(fixture.queue);
      await fixture.peer.create(fixture.queue);
      await using(optionsOf(broker().url), write);
      assert.deepEqual(both[1], both[0]);
      assert.equal(both[0]!.length, 3);
    }, { fifo });
  }, { ignore });
}

test(
  "SQS over fetch: one invalid message of 25 fails alone",
  async () => {
    await withFixture(broker().url, async (fixture) => {
      await using(optionsOf(broker().url), async (transport) => {
        const bodies = Array.from(
          { length: 25 },
          (_, n) => bytes(n === 7 ? "a\u0001" : SAMPLE_BODY),
        );
        const outcomes = await transport.publish(fixture.queue, bodies.map((body) => ({ body })));
        assert.deepEqual(
          outcomes.map(({ status }) => status === "confirmed"),
          bodies.map((_, n) => n !== 7),
        );
        assert.equal((await fixture.peer.count(fixture.queue))[0], 24);
      });
    });
  },
  { ignore },
);

/** Publishes one message by both transports and compares the outcomes. */
async function alike(
  fixture: Fixture,
  message: Outgoing,
  queue: string = fixture.queue,
  more: Partial<SqsFetchOptions> = {},
): Promise<unknown> {
  const big = await fixture.transport(fixture.make(more as object));
  const attempt = async (transport: Transport): Promise<unknown> => {
    try {
      return said((await transport.publish(queue, [message]))[0]);
    } catch (error) {
      return said({ status: "failed", error: error as Error });
    }
  };
  const theirs = await attempt(big);
  await using(optionsOf(fixture.url, more), async (transport) => {
    assert.deepEqual(await attempt(transport), theirs);
  });
  return theirs;
}

test("SQS over fetch: refusals have the same errors", async () => {
  await withFixture(broker().url, async (fixture) => {
    const refusals = [
      await alike(fixture, { body: bytes(SAMPLE_BODY), delayMs: 900_001 }),
      await alike(fixture, { body: bytes("\u0001") }),
      await alike(fixture, { body: new Uint8Array() }),
      await alike(fixture, { body: bytes("x".repeat(2_000)) }, fixture.queue, {
        maxMessageBytes: 1_024,
      }),
      await alike(fixture, { body: bytes(SAMPLE_BODY) }, "no-such-queue"),
      await alike(fixture, { body: bytes(SAMPLE_BODY) }, ""),
    ] as { code: string; fatal?: boolean; message: string }[];
    assert.deepEqual(refusals.map(({ code }) => code), [
      "unsupported",
      "publish_failed",
      "publish_failed",
      "publish_failed",
      "connection",
      "invalid_option",
    ]);
    assert.equal(refusals[4]!.fatal, true);
    assert.match(refusals[4]!.message, /no-such-queue.*does not exist in this region/s);
  });
}, { ignore });

test("SQS over fetch: a delay is kept", async () => {
  await withFixture(broker().url, async (fixture) => {
    await using(optionsOf(broker().url), async (transport) => {
      await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY), delayMs: 600_000 }]);
      assert.deepEqual(await fixture.peer.count(fixture.queue), [0, 1, 0]);
    });
  });
}, { ignore });

test(
  "SQS over fetch: a cut answer leaves it uncertain, and the next publish is confirmed",
  async () => {
    await withFixture(broker().url, async (fixture) => {
      const proxy = await startProxy(broker().port);
      try {
        const url = `http://127.0.0.1:${proxy.port}`;
        await using(optionsOf(url, { prefix: `${url}/000000000000` }), async (transport) => {
          const cut = proxy.cutAnswer();
          const [outcome] = await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
          await cut;
          assert.equal(outcome?.status, "uncertain");
          const again = await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
          assert.deepEqual(again, [{ status: "confirmed" }]);
        });
      } finally {
        await proxy.close();
      }
    });
  },
  { ignore },
);

test(
  "SQS over fetch: credentials that fail once are asked again; unusable ones end the publish",
  async () => {
    await withFixture(broker().url, async (fixture) => {
      let calls = 0;
      const flaky = (): typeof CREDENTIALS => {
        if (++calls === 1) throw new Error("the role cannot be reached");
        return CREDENTIALS;
      };
      await using(optionsOf(broker().url, { credentials: flaky }), async (transport) => {
        const outcomes = await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
        assert.deepEqual(outcomes, [{ status: "confirmed" }]);
      });
      const wrong = (): never => ({ accessKeyId: "a" }) as never;
      await using(optionsOf(broker().url, { credentials: wrong }), async (transport) => {
        const [outcome] = await transport.publish(fixture.queue, [{ body: bytes(SAMPLE_BODY) }]);
        assert.match(JSON.stringify(said(outcome)), /'secretAccessKey' has to be a string/);
      });
    });
  },
  { ignore },
);

test("SQS over fetch: options say what is missing, and name no secret", () => {
  const secret = "very-secret";
  const make = (options: object): () => void => () => sqsFetch(options as SqsFetchOptions);
  const credentials = CREDENTIALS;
  assert.throws(make({ url: "sqs://", credentials }), /'url': the URL must specify the region/);
  assert.throws(
    make({ url: "sqs://r" }),
    /'credentials': this transport does not read environment variables/,
  );
  assert.throws(make({ url: "sqs://r", credentials, waitTimeMs: 1 }), /'waitTimeMs'/);
  for (const name of ["accessKeyId", "secretAccessKey", "sessionToken"]) {
    assert.throws(
      make({ url: "sqs://r", credentials: { ...credentials, [name]: `${secret}\n` } }),
      { message: new RegExp(`^(?!.*${secret}).*'${name}'.*line break`) },
    );
  }
  assert.throws(
    make({ url: "sqs://r", credentials: { accessKeyId: secret, secretAccessKey: 7 } }),
    (error: Error) => /'secretAccessKey'/.test(error.message) && !error.message.includes(secret),
  );
});

test("SQS over fetch: a worker on it ends at once and says which package works", async () => {
  const bq = new BabelQueue(sqsFetch(optionsOf("http://127.0.0.1:1")), { onEvent() {} });
  bq.handle(SAMPLE_URN, () => {});
  await assert.rejects(bq.run(), {
    code: "unsupported",
    message: /'@bq\/sqs\/fetch' can only publish/,
  });
  await bq.close();
});

test("SQS over fetch: inside workerd it publishes, refuses and says why", async () => {
  await withFixture(broker().url, async (fixture) => {
    await inWorkerd(async (order) => {
      const options = optionsOf(broker().url);
      const { queue } = fixture;
      const messages = Array.from(
        { length: 12 },
        () => ({ body: SAMPLE_BODY, headers: { tenant: "7" } }),
      );
      assert.deepEqual(
        await order({ transport: "sqs", options, queue, messages }),
        messages.map(() => null),
      );
      const { Body, MessageAttributes } = await fixture.take();
      await (await fixture.transport()).publish(queue, [{
        body: bytes(SAMPLE_BODY),
        headers: { tenant: "7" },
      }]);
      assert.equal(Body, SAMPLE_BODY);
      assert.deepEqual(MessageAttributes, (await fixture.take()).MessageAttributes);
      assert.equal((await fixture.peer.count(queue))[0], 11);
      const body = SAMPLE_BODY;
      const [missing] = await order({
        transport: "sqs",
        options,
        queue: "none",
        messages: [{ body }],
      });
      assert.match(missing!.message, /does not exist in this region/);
      const [late] = await order({
        transport: "sqs",
        options,
        queue,
        messages: [{ body, delayMs: 1e9 }],
      });
      assert.equal(late!.code, "unsupported");
      const unreachable = optionsOf("http://127.0.0.1:1");
      const [lost] = await order({
        transport: "sqs",
        options: unreachable,
        queue,
        timeoutMs: 2_000,
        messages: [{ body }],
      });
      assert.ok(["connection", "publish_failed"].includes(lost!.code), JSON.stringify(lost));
    });
  });
}, { ignore: ignore || absentWorkerd(), timeoutMs: 120_000 });

async function inWorkerd(
  work: (order: (order: EdgeOrder) => Promise<EdgeResult[]>) => Promise<void>,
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
