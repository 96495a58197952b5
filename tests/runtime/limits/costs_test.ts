/**
 * Tests the rules of `rateLimit.cost` (`runtime/limits/message_cost.ts` and `runtime/limits/cost_*.ts`).
 *
 * A message's cost is its `data.tokens`, and a limit allows 10,000 tokens unless a test says
 * otherwise. A message that has waited past the time at which it should have fitted takes the
 * _turn_, which holds back the others.
 *
 * @module
 * @level unit
 */

import { BabelQueue, type BabelQueueOptions, memory, MemoryStore } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { gdpr } from "@bq/core/gdpr";
import { Jobs } from "@bq/core/jobs";
import { mapProvider } from "@bq/core/schema";
import { type FakeClock, fakeClock, type Recorder, recorder } from "@bq/core/testing";
import type { Transport } from "@bq/core/transport";
import type { RateLimitOptions, RateLimitRequest, RateLimitStore } from "@bq/core/types";
import assert from "node:assert/strict";
import { bytes, text } from "../../fixtures/bytes.ts";
import { advanceUntilSettled, URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const SECOND = 1_000;
const MINUTE = 60_000;
const MAX = 10_000;
const cost: RateLimitOptions["cost"] = ({ data }) => data["tokens"];
const TOKENS = { name: "tokens", max: MAX, perMs: MINUTE, cost };

interface Start {
  readonly tokens: number;
  readonly queue: string;
  readonly tenant: unknown;
  readonly atMs: number;
}

/** Clients that share a broker, a companion and a fake clock. */
class Site {
  readonly clock: FakeClock = fakeClock();
  readonly seen: Recorder = recorder();
  readonly starts: Start[] = [];
  readonly broker: MemoryStore = new MemoryStore();
  readonly clients: BabelQueue[] = [];
  /** The calls that `store` has got. A pause has no request. */
  readonly calls: { name: string; request?: RateLimitRequest; forMs?: number }[] = [];
  readonly #companion = defineCompanion(new MemoryCompanionStore());
  readonly #limits = new MemoryCompanionStore().rateLimits(this.clock);
  readonly store: Required<RateLimitStore> = {
    take: (name, request) => {
      this.calls.push({ name, request });
      return this.#limits.take(name, request);
    },
    pause: async (name, forMs) => {
      this.calls.push({ name, forMs });
      await this.#limits.pause!(name, forMs);
    },
  };

  client(options: BabelQueueOptions, transport: Transport = memory({ store: this.broker })) {
    const { clock, seen: onEvent } = this;
    const common = { clock, onEvent, companion: this.#companion, random: () => 0.5 };
    const bq = new BabelQueue(transport, { ...common, ...options });
    this.clients.push(bq);
    return bq;
  }

  readonly record = (data: Record<string, unknown>, { queue }: { queue: string }): void => {
    const { tokens, tenant } = data as Pick<Start, "tokens" | "tenant">;
    this.starts.push({ tokens, tenant, queue, atMs: this.clock.elapsed() });
  };

  worker(options: BabelQueueOptions, transport?: Transport): BabelQueue {
    const bq = this.client(options, transport).handle(URN, this.record);
    void bq.run();
    return bq;
  }

  /** Returns when the first message with this cost started, or Infinity. */
  startOf(tokens: number): number {
    return this.starts.find((start) => start.tokens === tokens)?.atMs ?? Infinity;
  }

  /** Returns the most tokens that started in any minute. */
  get peak(): number {
    const tokensFrom = (fromMs: number): number =>
      this.starts.filter(({ atMs }) => atMs >= fromMs && atMs < fromMs + MINUTE)
        .reduce((sum, { tokens }) => sum + tokens, 0);
    return Math.max(...this.starts.map(({ atMs }) => tokensFrom(atMs)));
  }
}

function siteTest(title: string, body: (site: Site) => Promise<void> | void): void {
  test(title, async () => {
    const site = new Site();
    try {
      await body(site);
    } finally {
      await advanceUntilSettled(Promise.all(site.clients.map((bq) => bq.close())), site.clock);
    }
  });
}

async function publishAll(bq: BabelQueue, costs: readonly number[], extra = {}): Promise<void> {
  for (const tokens of costs) await bq.publish(URN, { tokens, ...extra });
}

/** Publishes ten messages in each period, which together use 80 % of the quota. */
async function stream(
  { clock }: Site,
  bq: BabelQueue,
  { perMs = MINUTE, periods = 1, extra = {} },
): Promise<void> {
  for (let step = 0; step < 10 * periods; step++) {
    await publishAll(bq, [800], extra);
    await clock.advance(perMs / 10);
  }
}

const INVALID_COSTS = [
  { what: "NaN", value: NaN, error: "NaN, and a cost is a number of at least 0" },
  { what: "a negative number", value: -1, error: "-1, and a cost is a number of at least 0" },
  { what: "undefined", value: undefined, error: "undefined, and a cost is a number" },
  { what: "null", value: null, error: "null, and a cost is a number" },
  { what: "text", value: "12", error: "a value of type string, and a cost is a number" },
  { what: "a promise", value: Promise.resolve(1), error: "a promise, and a cost is a number" },
  { what: "Infinity", value: Infinity, error: "Infinity, which can never fit" },
  {
    what: "more than max",
    value: MAX + 0.5,
    error: "10000.5, which can never fit the limit's 'max' of 10000. Split the message",
  },
];

for (const { what, value, error } of INVALID_COSTS) {
  siteTest(
    `a cost of ${what} gives a dead letter at once, and the next message runs`,
    async (site) => {
      const rateLimit: RateLimitOptions = {
        ...TOKENS,
        cost: ({ data }) => data["tokens"] ?? value,
      };
      const bq = site.worker({ rateLimit, deadLetter: true, maxAttempts: 5 });
      await bq.publish(URN, {});
      await publishAll(bq, [MAX]);
      await site.clock.advance(10);
      assert.equal(site.seen.of("deadLettered").length, 1);
      const errors = site.seen.of("failed").map((event) => String(event.error));
      assert.equal(errors.length, 1);
      assert.ok(errors[0]!.includes(`'${URN}': 'rateLimit.cost' returned ${error}`), errors[0]);
      assert.deepEqual(site.starts.map(({ tokens }) => tokens), [MAX]);
    },
  );
}

siteTest(
  "a cost function that throws fails the attempt, and the message is retried",
  async (site) => {
    let calls = 0;
    const failsOnce = (): number => {
      if (calls++ === 0) throw new Error("no price list yet");
      return 1;
    };
    const bq = site.worker({ rateLimit: { ...TOKENS, cost: failsOnce }, maxAttempts: 2 });
    await publishAll(bq, [1]);
    await site.clock.advance(MINUTE);
    assert.deepEqual({ calls, starts: site.starts.length }, { calls: 2, starts: 1 });
  },
);

for (const shared of [false, true]) {
  const kind = shared ? "shared" : "local";

  siteTest(`${kind}: a cost is rounded up`, async (site) => {
    const bq = site.worker({ rateLimit: { ...TOKENS, max: 10, shared } });
    await publishAll(bq, Array(8).fill(1.1));
    await site.clock.advance(SECOND);
    assert.equal(site.starts.length, 10 / 2);
  });

  siteTest(`${kind}: messages that cost 0 start although the quota is used up`, async (site) => {
    const bq = site.worker({ rateLimit: { ...TOKENS, shared } });
    await publishAll(bq, [MAX, 0, 0, 0]);
    await site.clock.advance(SECOND);
    assert.deepEqual(site.starts.map(({ tokens }) => tokens), [MAX, 0, 0, 0]);
  });

  siteTest(
    `${kind}: a message that does not fit takes no slot, and is reported as a stall`,
    async (site) => {
      const perMs = 10 * MINUTE;
      const bq = site.worker({ rateLimit: { ...TOKENS, perMs, shared }, stallAfterMs: MINUTE });
      await publishAll(bq, [...Array(50).fill(100), 6_000, 10]);
      await site.clock.advance(perMs + 5 * SECOND);
      assert.ok(site.startOf(10) < SECOND, `the cheap one started at ${site.startOf(10)} ms`);
      assert.equal(Math.floor(site.startOf(6_000) / perMs), 1);
      const reasons = new Set(site.seen.of("stalled").map(({ reason }) => reason));
      assert.deepEqual([...reasons], ["rateLimit"]);
    },
  );

  siteTest(`${kind}: one key's turn does not hold back another key`, async (site) => {
    const key: RateLimitOptions["key"] = ({ data }) => data["tenant"];
    const bq = site.worker({ rateLimit: { ...TOKENS, shared, key } });
    const extra = { tenant: "busy" };
    await stream(site, bq, { extra });
    await publishAll(bq, [MAX], extra);
    await stream(site, bq, { extra, periods: 1.2 });
    const nowMs = site.clock.elapsed();
    await publishAll(bq, [7], { tenant: "other" });
    await publishAll(bq, [8], extra);
    await site.clock.advance(SECOND);
    assert.ok(site.startOf(7) - nowMs < SECOND, `the other key started at ${site.startOf(7)} ms`);
    assert.equal(site.startOf(8), Infinity);
  });

  siteTest(
    `${kind}: a costly message keeps its promised time when it is requeued`,
    async (site) => {
      // As on RabbitMQ, the worker may hold a message for only a part of the period.
      const inner = memory({ store: site.broker });
      const policy = { ...inner.policy, maxHoldMs: MINUTE };
      const transport = new Proxy({} as Transport, {
        get: (_, name) => name === "policy" ? policy : Reflect.get(inner, name),
        has: (_, name) => name in inner,
      });
      const perMs = 4 * MINUTE;
      let arrivals = 0;
      const counting: RateLimitOptions["cost"] = ({ data }) => {
        if (data["tokens"] === 7_000) arrivals++;
        return data["tokens"];
      };
      const bq = site.worker(
        { rateLimit: { ...TOKENS, perMs, shared, cost: counting } },
        transport,
      );
      void bq.run({ queue: "costly" });
      await stream(site, bq, { perMs });
      await bq.publish(URN, { tokens: 7_000 }, { queue: "costly" });
      await stream(site, bq, { perMs, periods: 2 });
      assert.ok(arrivals > 1, "the message was never requeued");
      assert.ok(site.startOf(7_000) <= 3 * perMs, `it started at ${site.startOf(7_000)} ms`);
    },
  );
}

siteTest(
  "a turn is stored for a minute at most, and lapses when its worker stops",
  async (site) => {
    const perMs = 10 * MINUTE;
    const rateLimit = { ...TOKENS, perMs, store: site.store };
    const cheap = site.worker({ rateLimit });
    const costly = site.worker({ rateLimit, queue: "costly" });
    const pausesMs = () => site.calls.flatMap(({ forMs }) => forMs ?? []);
    await stream(site, cheap, { perMs });
    await publishAll(costly, [MAX]);
    await stream(site, cheap, { perMs, periods: 1.2 });
    // The lease is a minute, and the grace is a second.
    assert.equal(Math.max(...pausesMs()), MINUTE + SECOND);
    const startsBefore = site.starts.length;
    await stream(site, cheap, { perMs, periods: 0.2 });
    assert.equal(site.starts.length, startsBefore);

    await advanceUntilSettled(costly.close(), site.clock);
    await site.clock.advance(MINUTE + 2 * SECOND);
    assert.ok(site.starts.length > startsBefore, "the cheap messages are still held back");
  },
);

siteTest("a cancelled job spends none of a shared quota", async (site) => {
  const bq = site.client({ rateLimit: { ...TOKENS, shared: true } });
  const jobs = new Jobs(bq);
  jobs.handle(URN, site.record);
  await jobs.cancel(await jobs.publish(URN, { tokens: 9_000 }));
  await jobs.publish(URN, { tokens: 5_000 });
  void bq.run();
  await site.clock.advance(SECOND);
  assert.deepEqual(site.starts.map(({ tokens }) => tokens), [5_000]);
});

siteTest("a request limit that refuses wastes no tokens", async (site) => {
  const { store, clock } = site;
  const requests = { name: "requests", max: 3, perMs: MINUTE, store };
  const bq = site.worker({ rateLimit: [{ ...TOKENS, store }, requests], concurrency: 10 });
  await publishAll(bq, Array(10).fill(100));
  await clock.advance(30 * SECOND);
  const { left } = await store.take("tokens/60000", { count: 0, max: MAX, perMs: MINUTE });
  assert.deepEqual({ starts: site.starts.length, left }, { starts: 3, left: MAX - 3 * 100 });
});

siteTest("a store that ignores `whole` keeps the quota, and every message runs", async (site) => {
  const store: RateLimitStore = {
    async take(name, { whole: _, ...request }) {
      // The delay makes the workers race for the same room.
      await site.clock.sleep(1);
      return await site.store.take(name, request);
    },
    pause: site.store.pause,
  };
  const workers = [1, 2, 3, 4].map(() => site.worker({ rateLimit: { ...TOKENS, store } }));
  await publishAll(workers[0]!, Array(12).fill(3_000));
  await site.clock.advance(8 * MINUTE);
  assert.deepEqual({ starts: site.starts.length, peak: site.peak }, { starts: 12, peak: 9_000 });
});

siteTest("a cost is asked for as a whole", async (site) => {
  await publishAll(site.worker({ rateLimit: { ...TOKENS, store: site.store } }), [700]);
  await site.clock.advance(SECOND);
  const takes = site.calls.flatMap(({ request }) => request?.count ? [request] : []);
  assert.deepEqual(takes.map(({ count, whole }) => ({ count, whole })), [
    { count: 700, whole: true },
  ]);
});

siteTest("a limit without a cost makes one plain call for each start", async (site) => {
  const store = { take: site.store.take };
  const bq = site.worker({ rateLimit: { name: "calls", max: MAX, perMs: MINUTE, store } });
  await publishAll(bq, Array(20).fill(700));
  await site.clock.advance(SECOND);
  const calls = site.calls.map(({ name, request }) => {
    const { signal: _, ...fields } = request!;
    return { name, ...fields };
  });
  // The first call only checks that the store answers.
  const call = { name: "calls/60000", count: 1, max: MAX, perMs: MINUTE };
  assert.deepEqual(calls, [{ ...call, count: 0 }, ...Array(20).fill(call)]);
});

const LACKS_PAUSE = /option 'rateLimit\.cost': the limit's store has no pause\(\) method/;

siteTest("a cost is refused with a `store` that has no pause()", (site) => {
  const rateLimit = { ...TOKENS, store: { take: site.store.take } };
  assert.throws(() => site.client({ rateLimit }), LACKS_PAUSE);
});

siteTest("a shared cost is refused with a custom companion that has no pause()", async (site) => {
  const store = Object.assign(new MemoryCompanionStore(), {
    rateLimits: () => ({ take: site.store.take }),
  });
  const options = { companion: defineCompanion(store), rateLimit: { ...TOKENS, shared: true } };
  await assert.rejects(
    async () => await site.client(options).handle(URN, site.record).consume({ waitMs: 0 }),
    LACKS_PAUSE,
  );
});

siteTest("run() refuses a list that repeats a shared limit without its cost", async (site) => {
  const { cost: _, ...withoutCost } = { ...TOKENS, shared: true };
  const bq = site.client({ rateLimit: { ...withoutCost, cost } }).handle(URN, site.record);
  await assert.rejects(
    async () => await bq.run({ rateLimit: [withoutCost] }),
    /it would replace the shared limit of 10000 per 60000 ms/,
  );
});

siteTest("a cost that reads an encrypted field runs no message, and loses none", async (site) => {
  const bq = site.client({
    rateLimit: { ...TOKENS, cost: ({ data }) => String(data["prompt"]).length },
  });
  bq.use(gdpr({
    schemas: mapProvider({ [URN]: { properties: { prompt: { "x-gdpr-sensitive": true } } } }),
    // WebCrypto answers in real time, which the fake clock would outrun.
    cipher: { encrypt: (clear) => btoa(text(clear)), decrypt: (sealed) => bytes(atob(sealed)) },
  }));
  await bq.handle(URN, site.record).publish(URN, { prompt: "a secret" });
  await advanceUntilSettled(bq.consume({ waitMs: 0 }), site.clock);
  assert.deepEqual(site.starts, []);
  assert.equal((await bq.size()).ready, 1);
  const [failure] = site.seen.of("dependencyFailed");
  assert.match(String(failure?.error), /'rateLimit\.cost' reads an encrypted field/);
});

siteTest("an urgent message claims a key whose limit has room, but not enough", async (site) => {
  // The limit never runs empty: five messages leave 5 of the 55 tokens.
  const rateLimit = { max: 55, perMs: SECOND, cost, key: () => "shop", store: site.store };
  const workers = [0, 1, 2].map(() => site.client({ rateLimit, concurrency: 4 }));
  const publish = async (queue: string, count: number): Promise<void> => {
    for (let n = 0; n < count; n++) await workers[0]!.publish(URN, { tokens: 10 }, { queue });
  };
  await publish("bulk", 100);
  for (const [index, bq] of workers.entries()) {
    if (index > 0) bq.pause("urgent");
    void bq.handle(URN, site.record).run({ priority: ["urgent", "bulk"] });
  }
  await site.clock.advance(2_300);
  site.starts.length = 0;
  await publish("urgent", 30);
  await site.clock.advance(12 * SECOND);
  const queues = site.starts.map(({ queue }) => queue);
  assert.equal(queues.filter((queue) => queue === "urgent").length, 30);
  // The budget is two periods of bulk messages.
  const bulkFirst = queues.lastIndexOf("urgent") + 1 - 30;
  assert.ok(bulkFirst <= 10, `${bulkFirst} bulk messages started before the last urgent one`);
  assert.equal(queues.at(-1), "bulk");
});
