/**
 * Lost channels and connections, after which a worker goes on by itself.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { settleOne } from "@bq/core/testing";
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
/** The broker looks for timed-out deliveries every 300 ms. */
const VM = "-rabbit channel_tick_interval 300";
const broker = brokerOfFile(ignore, () => startRabbitmq({ vm: VM }));
const it = (name: string, work: (fixture: Fixture) => Promise<void>): void =>
  test(name, () => withFixture(broker(), work), { ignore, timeoutMs: 120_000 });

/** A test for both ways of receiving: each opens its channel again by itself. */
const both = (
  name: string,
  work: (fixture: Fixture, way: RabbitmqOptions) => Promise<void>,
): void => {
  for (const receive of ["consume", "get"] as const) {
    it(`'${receive}': ${name}`, (fixture) => work(fixture, { receive, pollIntervalMs: 50 }));
  }
};

/**
 * The broker closes a channel that `open` makes when a delivery is not acknowledged within a second.
 * Later channels have the default timeout.
 */
async function withShortTimeout<T>({ admin, queue }: Fixture, open: () => Promise<T>): Promise<T> {
  // From RabbitMQ 4.3 on, only a quorum queue has the timeout.
  if (await admin.isAtLeast("4.3")) await admin.declare(queue, { "x-queue-type": "quorum" });
  const set = (ms: number): Promise<string> =>
    broker().ctl("eval", `application:set_env(rabbit, consumer_timeout, ${ms}).`);
  await set(1_000);
  return await open().finally(() => set(1_800_000));
}

/** A running worker, its stop, and the messages that it handled. */
function working(fixture: Fixture, transport?: ReturnType<Fixture["transport"]>) {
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

/** Lets a worker handle one message before a failure, and another one after it. */
async function goesOn(
  fixture: Fixture,
  options: RabbitmqOptions,
  trouble: (worker: ReturnType<typeof working>) => Promise<void>,
): Promise<void> {
  const worker = working(fixture, fixture.transport(options));
  worker.bq.handle(SAMPLE_URN, ({ n }) => void worker.handled.push(Number(n)));
  await worker.bq.publish(SAMPLE_URN, { n: 0 });
  const run = worker.start();
  await eventually(() => worker.handled.length === 1);
  await trouble(worker);
  await worker.bq.publish(SAMPLE_URN, { n: 1 });
  await eventually(() => worker.handled.includes(1));
  worker.stop();
  await run;
  await worker.bq.close();
}

both(
  "a delivery of a channel that the broker timed out settles as expired, is reported, and is redelivered",
  async (fixture, way) => {
    const worker = working(fixture, fixture.transport(way));
    // RabbitMQ 4.3 reads the timeout at each `basic.get`. There the message must arrive while that
    // is short, and a pause keeps its redelivery back until it is long again.
    const readsAtGet = way.receive === "get" && await fixture.admin.isAtLeast("4.3");
    const started = Promise.withResolvers<void>();
    const aborted: boolean[] = [];
    const { promise: ended, resolve: end } = Promise.withResolvers<void>();
    worker.bq.handle(SAMPLE_URN, async (_, ctx) => {
      if (aborted.length === 0) {
        if (readsAtGet) worker.bq.pause();
        started.resolve();
        await new Promise<void>((resolve) => {
          ctx.signal.addEventListener("abort", () => resolve(), { once: true });
        });
      }
      aborted.push(ctx.signal.aborted);
      if (aborted.length === 2) end();
    });
    const { run } = await withShortTimeout(fixture, async () => {
      const run = worker.start();
      await eventually(() => worker.bq.health().queues[0]?.state === "working");
      if (readsAtGet) await Promise.all([worker.bq.publish(SAMPLE_URN, {}), started.promise]);
      return { run };
    });
    if (readsAtGet) worker.bq.resume();
    else await worker.bq.publish(SAMPLE_URN, {});
    const lost = await worker.seen.waitFor("leaseLost");
    assert.match(lost.error!.message, /timed out|unacknowledged for longer/);
    await ended;
    assert.deepEqual(aborted, [true, false]);
    const warnings = worker.seen.of("warning").map(({ code, message }) => `${code}: ${message}`);
    assert.ok(
      warnings.some((message) => /channelLost.*consumer_timeout.*timeoutMs/.test(message)),
      `${warnings}`,
    );
    assert.equal(worker.seen.of("disconnected").length, 0, "the connection stays");
    worker.stop();
    await run;
    assert.equal(worker.seen.of("handled").length, 1);
    assert.equal(await fixture.admin.count(fixture.queue), 0);
  },
);

both("a settle on a dead channel touches nothing of the next one", async (fixture, way) => {
  const { transport } = await fixture.open(way);
  const body = bytes("any");
  const lost: unknown[] = [];
  const { signal } = new AbortController();
  const { subscription, late } = await withShortTimeout(fixture, async () => {
    const subscription = await transport.subscribe(fixture.queue, {
      prefetch: 5,
      receiving: signal,
      lost: (delivery) => void lost.push(delivery),
    });
    const first = subscription.receive(1, 30_000);
    await transport.publish(fixture.queue, [{ body }]);
    return { subscription, late: (await first)[0] };
  });
  await eventually(() => lost.length === 1);
  assert.equal(lost[0], late);
  const [again] = await subscription.receive(1, 30_000);
  for (
    const settlement of [
      { kind: "ack" },
      { kind: "return" },
      { kind: "retry", body, attempts: 1, delayMs: 0 },
      { kind: "deadLetter", record: body, queue: `${fixture.queue}.dlq`, reason: "failed" },
    ] as const
  ) {
    assert.equal(await settleOne(subscription, late!, settlement), "expired", settlement.kind);
  }
  assert.equal(await settleOne(subscription, again!, { kind: "ack" }), "settled");
  await subscription.close();
  assert.equal(await fixture.admin.count(fixture.queue), 0);
  assert.equal(await fixture.admin.count(`${fixture.queue}.dlq`), null);
});

both("a worker goes on after its connections were closed by an operator", async (fixture, way) => {
  const worker = working(fixture, fixture.transport(way));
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
});

both(
  "a worker goes on after its broker was restarted, with what was not settled and what came since",
  async (fixture, way) => {
    const worker = working(fixture, fixture.transport(way));
    const lost: boolean[] = [];
    worker.bq.handle(SAMPLE_URN, async ({ n }, ctx) => {
      worker.handled.push(Number(n));
      if (worker.handled.length > 1) return;
      await new Promise<void>((resolve) => {
        ctx.signal.addEventListener("abort", () => resolve(), { once: true });
      });
      lost.push(ctx.signal.aborted);
    });
    await worker.bq.publish(SAMPLE_URN, { n: 0 });
    const run = worker.start();
    await eventually(() => worker.handled.length === 1);
    await broker().restart();
    await worker.bq.publish(SAMPLE_URN, { n: 1 }, { timeoutMs: 60_000 });
    // The longer the broker is away, the longer the worker waits before it asks again.
    await eventually(() => worker.handled.includes(1), { timeoutMs: 60_000 });
    worker.stop();
    await run;
    assert.deepEqual(lost, [true]);
    assert.deepEqual(worker.handled.slice(0, 2), [0, 0]);
    assert.equal(await fixture.admin.count(fixture.queue), 0);
  },
);

both(
  "a worker whose queue was deleted declares it again, and goes on",
  (fixture, way) =>
    goesOn(fixture, way, async ({ seen }) => {
      await fixture.admin.delete(fixture.queue);
      await seen.waitFor("receiveFailed");
      await eventually(async () => await fixture.admin.count(fixture.queue) === 0);
    }),
);

it("a retry and a dead letter arrive after their queues were deleted", async (fixture) => {
  const { bq } = fixture.client({ deadLetter: true, maxAttempts: 2 });
  bq.handle(SAMPLE_URN, () => Promise.reject(new RetryAfterError(1_000)));
  const running = bq.run();
  const dead = `${fixture.queue}.dlq`;
  for (let round = 0; round < 2; round++) {
    await bq.publish(SAMPLE_URN, {});
    await eventually(async () => await fixture.admin.count(dead).catch(() => 0) === 1);
    await fixture.admin.delete(dead);
    const delayQueue = quorumDelayQueueOf(fixture.queue, 1_000);
    assert.equal(await fixture.admin.count(delayQueue), 0);
    await fixture.admin.delete(delayQueue);
  }
  await bq.stop();
  await running;
});

both(
  "a worker whose broker falls silent notices by the heartbeat, and goes on when it answers again",
  async (fixture, way) => {
    const proxy = await startProxy(broker().port);
    const url = new URL(fixture.url);
    url.port = `${proxy.port}`;
    try {
      await goesOn(fixture, { url: url.href, heartbeatMs: 1_000, ...way }, async ({ bq, seen }) => {
        // A busy machine can miss so short a heartbeat, and lose a connection before the stall.
        await eventually(() => bq.health().connected);
        const earlier = seen.of("disconnected").length;
        proxy.stall();
        await eventually(() => seen.of("disconnected").length > earlier);
        assert.match(`${seen.of("disconnected")[earlier]!.error}`, /Heartbeat timeout/);
        proxy.resume();
        // The second connection has its own heartbeat, and may end only now.
        await eventually(() => bq.publish(SAMPLE_URN, { n: -1 }));
      });
    } finally {
      await proxy.close();
    }
  },
);

it("close() ends in its time while the broker does not answer", async (fixture) => {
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
    assert.ok(await runningMs(() => bq.close().then(() => run)) < 30_000);
  } finally {
    await proxy.close();
  }
});

it("wrong credentials, an unknown virtual host and missing permissions are fatal", async (fixture) => {
  const at = (change: (url: URL) => void): string => {
    const url = new URL(fixture.url);
    change(url);
    return url.href;
  };
  const fatal = (pattern: RegExp) => (error: unknown): boolean => {
    assert.ok(error instanceof ConnectionError, `${error}`);
    assert.equal(error.fatal, true);
    assert.match(error.message, pattern);
    assert.doesNotMatch(error.message, /secret/);
    return true;
  };
  const refused = fixture.client(
    {},
    fixture.transport({ url: at((url) => url.password = "secret") }),
  );
  await assert.rejects(refused.bq.connect(), fatal(/ACCESS.REFUSED/));
  const nowhere = fixture.client(
    {},
    fixture.transport({ url: at((url) => url.pathname = "/nowhere") }),
  );
  await assert.rejects(nowhere.bq.connect(), fatal(/vhost nowhere not found/));
  const ctl = broker().ctl;
  await ctl("add_user", "limited", "secret");
  await ctl("set_permissions", "limited", "^$", "^$", "^$");
  const limited = at((url) => [url.username, url.password] = ["limited", "secret"]);
  const { bq } = fixture.client({}, fixture.transport({ url: limited }));
  bq.handle(SAMPLE_URN, () => {});
  await assert.rejects(bq.run(), fatal(/ACCESS.REFUSED/));
  await ctl("delete_user", "limited");
});

it("a client waits for a broker that is not up yet", async (fixture) => {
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

it("a ready connection serves, stays open, and its loss is fatal", async (fixture) => {
  const connection = await amqp.connect(fixture.url, { noDelay: true });
  connection.on("error", () => {});
  const worker = working(fixture, fixture.transport({ client: connection }));
  worker.bq.handle(SAMPLE_URN, ({ n }) => void worker.handled.push(Number(n)));
  await worker.bq.publish(SAMPLE_URN, { n: 0 });
  await worker.bq.consume(ONE_MESSAGE);
  assert.deepEqual(worker.handled, [0]);
  await worker.bq.close();
  await (await connection.createChannel()).close();
  const second = working(fixture, fixture.transport({ client: connection }));
  second.bq.handle(SAMPLE_URN, () => {});
  const run = second.start();
  await second.seen.waitFor("started");
  await eventually(() => second.bq.health().queues[0]?.state === "working");
  await connection.close();
  await assert.rejects(
    run,
    /connection passed as 'client'.*to reconnect automatically, create the connection with 'recovery: true'/,
  );
  const third = working(fixture, fixture.transport({ client: connection }));
  await assert.rejects(third.bq.connect(), /connection passed as 'client'/);
});

it("a ready connection that reconnects by itself is used again", async (fixture) => {
  const proxy = await startProxy(broker().port);
  const url = new URL(fixture.url);
  url.port = `${proxy.port}`;
  const recovery = { initialDelay: 50, maxDelay: 200 };
  const connection = await amqp.connect(url.href, { noDelay: true, recovery });
  connection.on("error", () => {});
  try {
    await goesOn(fixture, { client: connection }, async ({ seen }) => {
      proxy.cut();
      await seen.waitFor("disconnected");
    });
  } finally {
    await connection.close();
    await proxy.close();
  }
});
