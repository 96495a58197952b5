/**
 * Tests how a worker recovers from a lost channel, connection or queue, and which losses are fatal
 * (`connection.ts`, `subscription.ts` and `receiving/` in `transports/rabbitmq/`).
 *
 * `consumer_timeout` is the broker's limit on how long a delivery may stay unacknowledged. A title
 * that starts with 'consume' or 'get' names the transport's `receive` option.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { settleOne } from "../../../features/testing/settle_one.ts";
import amqp from "amqplib";
import { ConnectionError, RetryAfterError } from "@bq/core";
import type { RabbitmqOptions } from "@bq/rabbitmq";
import { quorumDelayQueueOf } from "../../../transports/rabbitmq/publishing/delays.ts";
import { bytes } from "../../fixtures/bytes.ts";
import {
  absentRabbitmq,
  brokerOfFile,
  startProxy,
  startRabbitmq,
} from "../../fixtures/brokers/mod.ts";
import { SAMPLE_URN } from "../../contract/vectors.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { type Fixture, ONE_MESSAGE, withFixture } from "./fixture.ts";
import { runningMs } from "../../fixtures/timers.ts";

const ignore = await absentRabbitmq({ own: true });
/** The broker checks for timed-out deliveries every 300 ms. */
const ERLANG_VM_ARGS = "-rabbit channel_tick_interval 300";
const broker = brokerOfFile(ignore, () => startRabbitmq({ vm: ERLANG_VM_ARGS }));
const it = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
  test(name, () => withFixture(broker(), work), { ignore, timeoutMs: 120_000 });

/** Registers a test for each `receive` mode, because each mode reopens its own channel. */
const testReceiveModes = (
  name: string,
  work: (fixture: Fixture, modeOptions: RabbitmqOptions) => Promise<void>,
): void => {
  for (const receive of ["consume", "get"] as const) {
    it(`'${receive}': ${name}`, (fixture) => work(fixture, { receive, pollIntervalMs: 50 }));
  }
};

/**
 * Sets `consumer_timeout` to 1 s for the channels that `open` creates. Later channels get the
 * default of 30 minutes.
 */
async function withShortConsumerTimeout<T>(
  { admin, queue }: Fixture,
  open: () => Promise<T>,
): Promise<T> {
  // From RabbitMQ 4.3 on, only a quorum queue has the timeout.
  if (await admin.isAtLeast("4.3")) await admin.declare(queue, { "x-queue-type": "quorum" });
  const setConsumerTimeout = (ms: number): Promise<string> =>
    broker().ctl("eval", `application:set_env(rabbit, consumer_timeout, ${ms}).`);
  await setConsumerTimeout(1_000);
  return await open().finally(() => setConsumerTimeout(1_800_000));
}

/** Creates a worker that is not yet running. The test's handler records each `n` in `handled`. */
function createWorker(fixture: Fixture, transport?: ReturnType<Fixture["transport"]>) {
  const { bq, seen } = fixture.client({ maxAttempts: 50, deadLetter: true }, transport);
  const stop = new AbortController();
  const handled: number[] = [];
  return {
    bq,
    seen,
    handled,
    start(): Promise<void> {
      const run = bq.run({ signal: stop.signal });
      run.catch(() => {});
      return run;
    },
    stop: (): void => stop.abort(),
  };
}

/** Asserts that a worker handles one message before `disrupt` runs, and another afterwards. */
async function assertWorkerRecovers(
  fixture: Fixture,
  options: RabbitmqOptions,
  disrupt: (worker: ReturnType<typeof createWorker>) => Promise<void>,
): Promise<void> {
  const worker = createWorker(fixture, fixture.transport(options));
  worker.bq.handle(SAMPLE_URN, ({ n }) => void worker.handled.push(Number(n)));
  await worker.bq.publish(SAMPLE_URN, { n: 0 });
  const run = worker.start();
  await eventually(() => worker.handled.length === 1);
  await disrupt(worker);
  await worker.bq.publish(SAMPLE_URN, { n: 1 });
  await eventually(() => worker.handled.includes(1));
  worker.stop();
  await run;
  await worker.bq.close();
}

testReceiveModes(
  "a delivery that exceeds consumer_timeout is reported as lost, aborts its handler, and is redelivered",
  async (fixture, modeOptions) => {
    const worker = createWorker(fixture, fixture.transport(modeOptions));
    // RabbitMQ 4.3 reads the timeout at each `basic.get`. So the message must arrive while the
    // timeout is short, and the worker pauses to delay the redelivery until it is long again.
    const readsTimeoutAtGet = modeOptions.receive === "get" && await fixture.admin.isAtLeast("4.3");
    const started = Promise.withResolvers<void>();
    const abortedPerDelivery: boolean[] = [];
    const redelivered = Promise.withResolvers<void>();
    worker.bq.handle(SAMPLE_URN, async (_, ctx) => {
      if (abortedPerDelivery.length === 0) {
        if (readsTimeoutAtGet) worker.bq.pause();
        started.resolve();
        await new Promise<void>((resolve) => {
          ctx.signal.addEventListener("abort", () => resolve(), { once: true });
        });
      }
      abortedPerDelivery.push(ctx.signal.aborted);
      if (abortedPerDelivery.length === 2) redelivered.resolve();
    });
    const { run } = await withShortConsumerTimeout(fixture, async () => {
      const run = worker.start();
      await eventually(() => worker.bq.health().queues[0]?.state === "working");
      if (readsTimeoutAtGet) {
        await Promise.all([worker.bq.publish(SAMPLE_URN, {}), started.promise]);
      }
      return { run };
    });
    if (readsTimeoutAtGet) worker.bq.resume();
    else await worker.bq.publish(SAMPLE_URN, {});

    // The first delivery's handler blocks until the broker times it out.
    const lost = await worker.seen.waitFor("leaseLost");
    assert.match(lost.error!.message, /timed out|unacknowledged for longer/);
    await redelivered.promise;
    assert.deepEqual(abortedPerDelivery, [true, false]);
    const warnings = worker.seen.of("warning").map(({ code, message }) => `${code}: ${message}`);
    assert.ok(
      warnings.some((message) => /channelLost.*consumer_timeout.*timeoutMs/.test(message)),
      `${warnings}`,
    );
    assert.equal(worker.seen.of("disconnected").length, 0, "the connection was lost too");
    worker.stop();
    await run;
    assert.equal(worker.seen.of("handled").length, 1);
    assert.equal(await fixture.admin.count(fixture.queue), 0);
  },
);

testReceiveModes(
  "settling a delivery of a timed-out channel returns 'expired', and does not affect its redelivery",
  async (fixture, modeOptions) => {
    const { transport } = await fixture.open(modeOptions);
    const body = bytes("any");
    const lost: unknown[] = [];
    const { signal } = new AbortController();
    const { subscription, timedOut } = await withShortConsumerTimeout(fixture, async () => {
      const subscription = await transport.subscribe(fixture.queue, {
        prefetch: 5,
        receiving: signal,
        lost: (delivery) => void lost.push(delivery),
      });
      const first = subscription.receive(1, 30_000);
      await transport.publish(fixture.queue, [{ body }]);
      return { subscription, timedOut: (await first)[0] };
    });
    await eventually(() => lost.length === 1);
    assert.equal(lost[0], timedOut);

    const [redelivery] = await subscription.receive(1, 30_000);
    for (
      const settlement of [
        { kind: "ack" },
        { kind: "return" },
        { kind: "retry", body, attempts: 1, delayMs: 0 },
        { kind: "deadLetter", record: body, queue: `${fixture.queue}.dlq`, reason: "failed" },
      ] as const
    ) {
      const result = await settleOne(subscription, timedOut!, settlement);
      assert.equal(result, "expired", `a late '${settlement.kind}' was ${result}`);
    }
    assert.equal(await settleOne(subscription, redelivery!, { kind: "ack" }), "settled");
    await subscription.close();
    assert.equal(await fixture.admin.count(fixture.queue), 0);
    assert.equal(await fixture.admin.count(`${fixture.queue}.dlq`), null);
  },
);

testReceiveModes(
  "a worker recovers each time an operator closes its connections",
  async (fixture, modeOptions) => {
    const worker = createWorker(fixture, fixture.transport(modeOptions));
    worker.bq.handle(SAMPLE_URN, ({ n }) => void worker.handled.push(Number(n)));
    await worker.bq.publish(SAMPLE_URN, { n: 0 });
    const run = worker.start();
    await eventually(() => worker.handled.length === 1);
    for (let n = 1; n <= 2; n++) {
      await broker().ctl("close_all_connections", "asked to");
      await worker.seen.waitFor(() => worker.seen.of("disconnected").length >= n);
      await worker.bq.publish(SAMPLE_URN, { n });
      await eventually(() => worker.handled.includes(n));
    }
    worker.stop();
    await run;
  },
);

testReceiveModes(
  "after a broker restart, a worker handles its unsettled message again, and then a new message",
  async (fixture, modeOptions) => {
    const worker = createWorker(fixture, fixture.transport(modeOptions));
    const signalAborted: boolean[] = [];
    worker.bq.handle(SAMPLE_URN, async ({ n }, ctx) => {
      worker.handled.push(Number(n));
      if (worker.handled.length > 1) return;
      await new Promise<void>((resolve) => {
        ctx.signal.addEventListener("abort", () => resolve(), { once: true });
      });
      signalAborted.push(ctx.signal.aborted);
    });
    await worker.bq.publish(SAMPLE_URN, { n: 0 });
    const run = worker.start();
    await eventually(() => worker.handled.length === 1);

    // The handler of message 0 is still running.
    await broker().restart();
    await worker.bq.publish(SAMPLE_URN, { n: 1 }, { timeoutMs: 60_000 });
    // The longer the broker is down, the longer the worker's backoff becomes.
    await eventually(() => worker.handled.includes(1), { timeoutMs: 60_000 });
    worker.stop();
    await run;
    assert.deepEqual(signalAborted, [true]);
    assert.deepEqual(worker.handled.slice(0, 2), [0, 0]);
    assert.equal(await fixture.admin.count(fixture.queue), 0);
  },
);

testReceiveModes(
  "a worker whose queue is deleted declares it again and recovers",
  (fixture, modeOptions) =>
    assertWorkerRecovers(fixture, modeOptions, async ({ seen }) => {
      await fixture.admin.delete(fixture.queue);
      await seen.waitFor("receiveFailed");
      await eventually(async () => await fixture.admin.count(fixture.queue) === 0);
    }),
);

it("a message is retried and dead-lettered after the delay queue and dead-letter queue were deleted", async (fixture) => {
  const { bq } = fixture.client({ deadLetter: true, maxAttempts: 2 });
  bq.handle(SAMPLE_URN, () => Promise.reject(new RetryAfterError(1_000)));
  const running = bq.run();
  const deadLetterQueue = `${fixture.queue}.dlq`;
  // The second round needs the queues that the first round deletes.
  for (let round = 0; round < 2; round++) {
    await bq.publish(SAMPLE_URN, {});
    await eventually(async () => await fixture.admin.count(deadLetterQueue).catch(() => 0) === 1);
    await fixture.admin.delete(deadLetterQueue);
    const delayQueue = quorumDelayQueueOf(fixture.queue, 1_000);
    assert.equal(await fixture.admin.count(delayQueue), 0);
    await fixture.admin.delete(delayQueue);
  }
  await bq.stop();
  await running;
});

testReceiveModes(
  "a worker detects a silent broker by a heartbeat timeout, and recovers when the broker responds",
  async (fixture, modeOptions) => {
    const proxy = await startProxy(broker().port);
    const url = new URL(fixture.url);
    url.port = `${proxy.port}`;
    try {
      await assertWorkerRecovers(
        fixture,
        { url: url.href, heartbeatMs: 1_000, ...modeOptions },
        async ({ bq, seen }) => {
          // A busy machine can miss so short a heartbeat, and lose a connection before the stall.
          await eventually(() => bq.health().connected);
          const earlierDisconnects = seen.of("disconnected").length;
          proxy.stall();
          await eventually(() => seen.of("disconnected").length > earlierDisconnects);
          assert.match(
            `${seen.of("disconnected")[earlierDisconnects]!.error}`,
            /Heartbeat timeout/,
          );
          proxy.resume();
          // The second connection has its own heartbeat, and may time out only now.
          await eventually(() => bq.publish(SAMPLE_URN, { n: -1 }));
        },
      );
    } finally {
      await proxy.close();
    }
  },
);

it("close() does not hang if the broker stops responding", async (fixture) => {
  const proxy = await startProxy(broker().port);
  const url = new URL(fixture.url);
  url.port = `${proxy.port}`;
  try {
    const { bq } = fixture.client(
      { shutdownTimeoutMs: 2_000 },
      fixture.transport({ url: url.href }),
    );
    bq.handle(SAMPLE_URN, () => {});
    const run = bq.run();
    run.catch(() => {});
    await bq.publish(SAMPLE_URN, {});
    proxy.stall();
    const closeMs = await runningMs(() => bq.close().then(() => run));
    // The limit is a generous margin over `shutdownTimeoutMs`.
    assert.ok(closeMs < 30_000, `close() took ${closeMs} ms`);
  } finally {
    await proxy.close();
  }
});

it("wrong credentials, an unknown virtual host and missing permissions are fatal", async (fixture) => {
  const urlWith = (parts: Partial<Pick<URL, "username" | "password" | "pathname">>): string =>
    Object.assign(new URL(fixture.url), parts).href;
  const assertFatal = (pattern: RegExp) => (error: unknown): boolean => {
    assert.ok(error instanceof ConnectionError, `${error}`);
    assert.equal(error.fatal, true);
    assert.match(error.message, pattern);
    assert.doesNotMatch(error.message, /secret/);
    return true;
  };

  const wrongPassword = fixture.client(
    {},
    fixture.transport({ url: urlWith({ password: "secret" }) }),
  );
  await assert.rejects(wrongPassword.bq.connect(), assertFatal(/ACCESS.REFUSED/));

  const unknownVhost = fixture.client(
    {},
    fixture.transport({ url: urlWith({ pathname: "/nowhere" }) }),
  );
  await assert.rejects(unknownVhost.bq.connect(), assertFatal(/vhost nowhere not found/));

  // This user can log in, but may not configure, write or read any queue.
  const ctl = broker().ctl;
  await ctl("add_user", "limited", "secret");
  await ctl("set_permissions", "limited", "^$", "^$", "^$");
  const limitedUrl = urlWith({ username: "limited", password: "secret" });
  const { bq } = fixture.client({}, fixture.transport({ url: limitedUrl }));
  bq.handle(SAMPLE_URN, () => {});
  await assert.rejects(bq.run(), assertFatal(/ACCESS.REFUSED/));
  await ctl("delete_user", "limited");
});

it("connect() waits for a broker that is not up yet", async (fixture) => {
  const proxy = await startProxy(broker().port);
  const url = new URL(fixture.url);
  url.port = `${proxy.port}`;
  proxy.refuse();
  const { bq, seen } = fixture.client({}, fixture.transport({ url: url.href }));
  const connected = bq.connect();
  await seen.waitFor("disconnected");
  proxy.resume();
  await connected;
  await bq.close();
  await proxy.close();
});

it("a connection passed as 'client' carries messages and stays open after close(), but losing it is fatal", async (fixture) => {
  const connection = await amqp.connect(fixture.url, { noDelay: true });
  connection.on("error", () => {});
  const worker = createWorker(fixture, fixture.transport({ client: connection }));
  worker.bq.handle(SAMPLE_URN, ({ n }) => void worker.handled.push(Number(n)));
  await worker.bq.publish(SAMPLE_URN, { n: 0 });
  await worker.bq.consume(ONE_MESSAGE);
  assert.deepEqual(worker.handled, [0]);
  await worker.bq.close();
  // This would reject if `close()` had closed the connection.
  await (await connection.createChannel()).close();

  // The connection closes while a worker is using it.
  const second = createWorker(fixture, fixture.transport({ client: connection }));
  second.bq.handle(SAMPLE_URN, () => {});
  const run = second.start();
  await second.seen.waitFor("started");
  await eventually(() => second.bq.health().queues[0]?.state === "working");
  await connection.close();
  await assert.rejects(
    run,
    /connection passed as 'client'.*to reconnect automatically, create the connection with 'recovery: true'/,
  );

  // A new client cannot use the closed connection either.
  const third = createWorker(fixture, fixture.transport({ client: connection }));
  await assert.rejects(third.bq.connect(), /connection passed as 'client'/);
});

it("a worker recovers when a 'client' connection with amqplib's 'recovery' option reconnects", async (fixture) => {
  const proxy = await startProxy(broker().port);
  const url = new URL(fixture.url);
  url.port = `${proxy.port}`;
  const recovery = { initialDelay: 50, maxDelay: 200 };
  const connection = await amqp.connect(url.href, { noDelay: true, recovery });
  connection.on("error", () => {});
  try {
    await assertWorkerRecovers(fixture, { client: connection }, async ({ seen }) => {
      proxy.cut();
      await seen.waitFor("disconnected");
    });
  } finally {
    await connection.close();
    await proxy.close();
  }
});
