/**
 * Tests `concurrency.fair` (`features/companion/fair/`): tenants take turns, no message is lost or
 * repeated, and the option is rejected where it cannot work.
 *
 * A fair worker _moves_ a backlog from the broker into the _line_, a list in the companion's store
 * that is ordered in _rounds_ of one message per tenant. Workers _claim_ entries at the line's
 * head, and _release_ them to the broker.
 *
 * By default, a worker has ten slots and a job takes 1 s, so a worker starts ten jobs per second.
 *
 * @module
 * @level unit
 * @portable long
 */

import { BabelQueue, memory, MemoryStore, PublishUncertainError } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { exportTimers, planImport } from "@bq/core/operations";
import { fakeClock } from "@bq/core/testing";
import type { Transport } from "@bq/core/transport";
import type { ConcurrencyOptions, KeyOf } from "@bq/core/types";
import { receiveMessages } from "@bq/core/webhook";
import assert from "node:assert/strict";
import { Rounds } from "../../../features/companion/fair/rounds.ts";
import { hashOf } from "../../../features/companion/store/hash.ts";
import { markFull } from "../../../transports/kit/rules.ts";
import { test } from "../../fixtures/harness.ts";

const URN = "urn:babel:pages:read";
const LINE = "line memory:default";
const key: KeyOf = ({ data }) => data["tenant"];
const FAIR = { max: 10, key, fair: true };

/** Replaces a store method. `call` runs the real method with the original arguments. */
type Fault = (call: () => Promise<unknown>, ...args: never[]) => Promise<unknown>;

/** Clients that share an in-memory broker, a companion store and a fake clock. */
class Fleet {
  clock = fakeClock();
  broker = new MemoryStore();
  store = new MemoryCompanionStore();
  calls: string[] = [];
  /** Faults by the store method's name. The fault `all` applies to every other method. */
  faults: Record<string, Fault> = {};
  starts: { tenant: string; id: string; atMs: number; note: unknown }[] = [];
  warnings: { code: string; message: string }[] = [];
  clients: BabelQueue[] = [];
  jobMs = (_tenant: string) => 1_000;
  publisher = this.client();

  client(options: object = {}, wrapTransport = (transport: Transport) => transport) {
    const store = new Proxy(this.store, {
      get: (target, name: "put") =>
        typeof target[name] !== "function" ? target[name] : (...args: [never]) => {
          this.calls.push(name);
          const call = () => target[name](...args);
          const fault = this.faults[name] ?? this.faults["all"];
          return fault ? fault(call, ...args) : call();
        },
    });
    const bq = new BabelQueue(wrapTransport(memory({ store: this.broker })), {
      companion: defineCompanion(store),
      deadLetter: true,
      clock: this.clock,
      onEvent: (event) => {
        if (event.type === "warning") this.warnings.push(event);
      },
      ...options,
    });
    this.clients.push(bq);
    return bq.handle(URN, async (data, { messageId }) => {
      const tenant = String(data["tenant"]);
      this.starts.push({ tenant, id: messageId, atMs: this.clock.now(), note: data["note"] });
      await this.clock.sleep(this.jobMs(tenant));
    });
  }

  worker(concurrency: number | ConcurrencyOptions = FAIR) {
    const bq = this.client();
    void bq.run({ concurrency });
    return bq;
  }

  publish(tenant: string | null, length: number, more: object = {}) {
    const messages = Array.from({ length }, () => ({ message: URN, data: { tenant, ...more } }));
    return this.publisher.publishMany(messages);
  }

  /** Advances the clock by `ms`, and returns the result of `work`. */
  async advanceDuring<T>(work: Promise<T>, ms = 2_000) {
    return (await Promise.all([work, this.clock.advance(ms)]))[0];
  }

  /** Publishes one message of a new tenant, and advances the clock by 5 s. */
  async assertNewTenantStartsWithinASecond(tenant = "small") {
    const sinceMs = this.clock.now();
    await this.publish(tenant, 1);
    await this.clock.advance(5_000);
    const waitedMs = (this.startsOf(tenant)[0]?.atMs ?? Infinity) - sinceMs;
    assert.ok(waitedMs <= 1_000, `the tenant '${tenant}' waited ${waitedMs} ms`);
  }

  startsOf(tenant: string) {
    return this.starts.filter((start) => start.tenant === tenant);
  }

  async lineSize() {
    return (await this.store.count(LINE)).count;
  }

  async assertIsInLine(messageId: string) {
    const entries = await this.store.list(LINE, { max: 500 });
    assert.ok(
      entries.some(({ data }) => new TextDecoder().decode(data).includes(`"${messageId}"`)),
      `'${messageId}' is not among the line's ${entries.length} entries`,
    );
  }

  /** Counts handler starts and distinct messages. They are equal unless a message ran twice. */
  get runs() {
    return { starts: this.starts.length, messages: new Set(this.starts.map(({ id }) => id)).size };
  }

  get warningCodes() {
    return this.warnings.map(({ code }) => code);
  }
}

function fleetTest(name: string, body: (fleet: Fleet) => Promise<void>) {
  test(name, async () => {
    const fleet = new Fleet();
    try {
      await body(fleet);
    } finally {
      fleet.faults = {};
      await fleet.advanceDuring(Promise.all(fleet.clients.map((client) => client.close())), 60_000);
    }
  });
}

const refuse = () => Promise.reject(new Error("connection refused"));

fleetTest("a new tenant overtakes a backlog, which still uses every spare slot", async (fleet) => {
  await fleet.publish("big", 600);
  fleet.worker();
  await fleet.assertNewTenantStartsWithinASecond("behind");
  await fleet.assertNewTenantStartsWithinASecond("later");
  assert.equal((await fleet.publisher.size()).ready, 602 - fleet.starts.length);

  // 10 s have passed. Starting 602 jobs within 61 s needs all ten slots.
  await fleet.clock.advance(51_000);
  assert.deepEqual(fleet.runs, { starts: 602, messages: 602 });
  assert.equal(await fleet.lineSize(), 0);
  assert.deepEqual(fleet.warningCodes, []);
});

fleetTest("three backlogs get equal turns, even if one has no key", async (fleet) => {
  await fleet.publish("first", 500);
  await fleet.publish(null, 500);
  fleet.worker();
  await fleet.clock.advance(5_000);
  await fleet.publish("late", 500);
  await fleet.clock.advance(2_000);
  fleet.starts = [];
  await fleet.clock.advance(30_000);
  // Each tenant gets 100 of the 300 starts, to the nearest ten.
  const startsByTenant = [...Map.groupBy(fleet.starts, ({ tenant }) => tenant).values()];
  assert.deepEqual(startsByTenant.map(({ length }) => Math.round(length / 10)), [10, 10, 10]);
});

fleetTest(
  "a tenant that publishes at the worker's pace does not starve a backlog",
  async (fleet) => {
    await fleet.publish("big", 500);
    fleet.worker();
    for (let step = 0; step < 400; step++) {
      await fleet.clock.advance(100);
      await fleet.publish("steady", 1);
    }
    const share = fleet.startsOf("big").length / fleet.starts.length;
    assert.ok(share >= 0.2, `the backlog's share of the starts is ${share}`);
  },
);

fleetTest("without a backlog, no message is moved to the store", async (fleet) => {
  fleet.worker();
  for (let step = 0; step < 100; step++) {
    await fleet.publish(`tenant-${step % 3}`, 1);
    await fleet.clock.advance(110);
  }
  assert.deepEqual(fleet.calls.filter((name) => /put|swap|change|count|list/.test(name)), []);
  assert.deepEqual(fleet.runs, { starts: 100, messages: 100 });
});

fleetTest("a fair worker stays mostly busy beside workers without a companion", async (fleet) => {
  fleet.jobMs = () => 20;
  await fleet.publish("big", 5_000);
  const worker = fleet.worker({ ...FAIR, max: 2 });
  let handled = 0;
  worker.use((_, next) => next().then(() => void handled++));
  await fleet.clock.advance(1_000);
  for (let count = 0; count < 3; count++) {
    void fleet.client({ companion: undefined }).run({ concurrency: 2 });
  }
  // The worker needs two samples of a second to notice the others.
  await fleet.clock.advance(3_000);
  handled = 0;
  await fleet.clock.advance(5_000);
  assert.ok(await fleet.lineSize() > 0, "the backlog ended too early");
  // Two slots can run 500 jobs in these five seconds.
  assert.ok(handled >= 400, `the fair worker ran ${handled} jobs`);
});

fleetTest("a lone worker does not take a slow broker for other consumers", async (fleet) => {
  const { clock } = fleet;
  let lagMs = 0;
  let sentCount = 0;
  const bq = fleet.client({}, (transport) => ({
    ...transport,
    publish(queue, messages, ...rest) {
      sentCount += messages.length;
      void clock.sleep(lagMs).then(() => transport.publish(queue, messages, ...rest));
      return Promise.resolve(messages.map(() => ({ status: "confirmed" })));
    },
  }));
  await fleet.publish("big", 3_000);
  void bq.run({ concurrency: { ...FAIR, max: 50 } });
  await clock.advance(1_500);
  lagMs = 300;
  await clock.advance(8_000);
  // A message that is sent in vain returns to the line, and is sent again later.
  const startCount = fleet.starts.length;
  assert.ok(sentCount < 1.5 * startCount, `${sentCount} were sent for ${startCount} starts`);
});

fleetTest("a lone worker does not take hanging receives for other consumers", async (fleet) => {
  const { clock } = fleet;
  let isHanging = false;
  const bq = fleet.client({}, (transport) => ({
    ...transport,
    async subscribe(...args) {
      const subscription = await transport.subscribe(...args);
      const receive = subscription.receive.bind(subscription);
      subscription.receive = async (...receiveArgs) => {
        while (isHanging) await clock.sleep(100);
        return await receive(...receiveArgs);
      };
      return subscription;
    },
  }));
  await fleet.publish("big", 3_000);
  void bq.run({ concurrency: FAIR });
  await clock.advance(1_500);
  const sizeBefore = await fleet.lineSize();
  isHanging = true;
  await clock.advance(10_000);
  const sentCount = sizeBefore - await fleet.lineSize();
  isHanging = false;
  // After each wait of at least 100 ms, the worker sends what its ten slots want.
  assert.ok(sentCount <= 100 * 10, `${sentCount} were sent`);
});

fleetTest("a worker without fair polls for a line once a minute, and drains it", async (fleet) => {
  const polls: unknown[] = [];
  fleet.faults["claim"] = (call, { queues }: { queues: string[] }) => {
    if (queues.includes(LINE)) polls.push(queues);
    return call();
  };
  const idle = fleet.client();
  void idle.run({ queues: ["default", "other"], concurrency: 10 });
  await fleet.clock.advance(150_000);
  // The worker polls both lines in one call, at 0 s, 60 s and 120 s.
  assert.deepEqual(polls, Array(3).fill([LINE, "line memory:other"]));

  // A fair worker moves a backlog into the line, and closes.
  idle.pause();
  await fleet.publish("big", 300);
  const fair = fleet.worker();
  await fleet.clock.advance(2_500);
  await fleet.advanceDuring(fair.close());
  const lineSize = await fleet.lineSize();
  assert.ok(lineSize > 250, `the line has ${lineSize} entries`);

  idle.resume();
  await fleet.clock.advance(60_000);
  assert.deepEqual(fleet.runs, { starts: 300, messages: 300 });
});

const CONSUMERS = [
  { what: "with fair", concurrency: FAIR },
  { what: "with fair and perKey", concurrency: { ...FAIR, perKey: 5 } },
  { what: "without fair", concurrency: 10 },
];

for (const { what, concurrency } of CONSUMERS) {
  fleetTest(
    `consume() ${what} drains the line before it returns`,
    async (fleet) => {
      await fleet.publish("big", 300);
      const fair = fleet.worker();
      await fleet.clock.advance(1_500);
      await fleet.advanceDuring(fair.close());
      const remaining = 300 - fleet.starts.length;
      const consumed = fleet.client().consume({ concurrency, waitMs: 0 });
      assert.equal((await fleet.advanceDuring(consumed, 90_000)).handled, remaining);
    },
  );
}

fleetTest(
  "workers with and without fair run each message once, despite pauses and restarts",
  async (fleet) => {
    fleet.jobMs = () => 200;
    await fleet.publish("big", 2_000);
    let moved = 0;
    fleet.faults["put"] = (call, timers: unknown[]) => {
      moved += timers.length;
      return call();
    };
    fleet.worker(10);
    for (const liveMs of [150, 700, 3_000]) {
      const bq = fleet.worker();
      await fleet.clock.advance(liveMs);
      bq.pause();
      await fleet.clock.advance(300);
      bq.resume();
      await fleet.clock.advance(liveMs);
      await fleet.advanceDuring(bq.close());
    }
    await fleet.clock.advance(90_000);
    assert.deepEqual(fleet.runs, { starts: 2_000, messages: 2_000 });
    // The bounds are margins around one move per message.
    assert.ok(moved > 1_500 && moved < 2_200, `${moved} moves`);
  },
);

const OUTAGES: Record<string, Record<string, Fault>> = {
  down: { all: refuse },
  full: { put: () => Promise.reject(markFull(new Error("out of memory"))) },
};
for (const [name, faults] of Object.entries(OUTAGES)) {
  fleetTest(
    `while the store is ${name}, every message runs, and the worker warns once`,
    async (fleet) => {
      await fleet.publish("big", 400);
      fleet.faults = faults;
      fleet.worker();
      await fleet.clock.advance(41_000);
      assert.deepEqual(fleet.runs, { starts: 400, messages: 400 });
      assert.deepEqual(fleet.warningCodes, ["companionDown"]);
    },
  );
}

for (const isApplied of [true, false]) {
  fleetTest(
    `an unconfirmed move that the store ${
      isApplied ? "applied" : "did not apply"
    } neither loses nor repeats a message`,
    async (fleet) => {
      await fleet.publish("big", 400);
      fleet.faults["put"] = async (call) => {
        if (isApplied) await call();
        fleet.faults = { all: refuse };
        throw new PublishUncertainError("the connection was lost");
      };
      fleet.worker();
      fleet.worker();
      await fleet.clock.advance(100_000);
      assert.equal(fleet.faults["all"], refuse, "no worker tried to move a message");
      fleet.faults = {};
      await fleet.clock.advance(60_000);
      assert.deepEqual(fleet.runs, { starts: 400, messages: 400 });
    },
  );
}

fleetTest("entries are not released again if a long outage delays their removal", async (fleet) => {
  await fleet.publish("big", 300);
  fleet.worker();
  fleet.worker();
  await fleet.clock.advance(3_500);

  // The store goes down at the next removal, for longer than a claim's lease of 15 s.
  fleet.faults["remove"] = () => {
    fleet.faults = { all: refuse };
    return refuse();
  };
  await fleet.clock.advance(40_000);
  assert.equal(fleet.faults["all"], refuse, "no worker tried to remove an entry");
  fleet.faults = {};
  await fleet.clock.advance(40_000);
  assert.deepEqual(fleet.runs, { starts: 300, messages: 300 });
});

fleetTest("an idle fair worker finds a line during a long poll", async (fleet) => {
  const idle = fleet.client({ pollTimeoutMs: 20_000 });
  void idle.run({ concurrency: FAIR });
  await fleet.clock.advance(2_000);

  // Turn a delayed message into an entry in the line's first round, which is 1e9.
  await fleet.publisher.publish(URN, { tenant: "big" }, { delayMs: 3_600_000, cancelable: true });
  const [timer] = await fleet.store.list("memory:default", { max: 1 });
  await fleet.store.put([{ ...timer!, queue: LINE, dueAtMs: 1e9 }]);
  // A fair worker polls an empty line once a second.
  await fleet.clock.advance(1_500);
  assert.equal(fleet.starts.length, 1);
});

fleetTest("entries that a dead worker had claimed return to the line's head", async (fleet) => {
  await fleet.publish("big", 1_000);
  fleet.worker();
  await fleet.clock.advance(1_500);

  // Claim five entries as a worker would, by setting `dueAtMs` to 1e13 plus the lease's expiry.
  const untilMs = 1e13 + fleet.clock.now() + 15_000;
  const claim = { queues: [LINE], nowMs: 1e13 - 1, untilMs, max: 5, maxBytes: 1e6 };
  const { timers } = await fleet.store.claim(claim);
  await fleet.clock.advance(25_000);

  // The five entries have left the store, although most of the backlog is still waiting.
  assert.deepEqual(await fleet.store.find(timers.map(({ id }) => id)), Array(5).fill(undefined));
  const lineSize = await fleet.lineSize();
  assert.ok(lineSize > 500, `the line has ${lineSize} entries`);
});

fleetTest(
  "an unreadable entry is set aside as a timer, and blocks no other entry",
  async (fleet) => {
    const data = new TextEncoder().encode("no timer");
    await fleet.store.put([{ id: "bad", version: "bad", queue: LINE, dueAtMs: 1e9, data }]);
    await fleet.publish("big", 100);
    fleet.worker();
    await fleet.clock.advance(15_000);
    assert.deepEqual(fleet.runs, { starts: 100, messages: 100 });
    assert.deepEqual(fleet.warningCodes, ["timerFailed"]);
    assert.equal((await fleet.publisher.size()).timers, 1);
  },
);

fleetTest("a line stops growing at 128 MiB, and the worker warns once", async (fleet) => {
  const page = "x".repeat(1_000_000);
  for (let part = 0; part < 16; part++) await fleet.publish("big", 10, { page });
  fleet.worker({ ...FAIR, max: 2 });
  await fleet.clock.advance(1_900);
  // 128 MiB is about 134 of these messages, and a worker may exceed the limit by one batch.
  const lineSize = await fleet.lineSize();
  assert.ok(lineSize >= 128 && lineSize <= 140, `the line has ${lineSize} entries`);

  await fleet.clock.advance(85_000);
  assert.deepEqual(fleet.runs, { starts: 160, messages: 160 });
  assert.deepEqual(fleet.warningCodes, ["fairQueueFull"]);
});

fleetTest("a line stops growing at 200,000 messages, and the worker warns once", async (fleet) => {
  await fleet.publish("big", 300);
  fleet.worker();
  await fleet.clock.advance(1_500);

  // Raise the line's counter, as if other workers had filled the line.
  await fleet.store.change([{ key: `line ${hashOf(LINE)} messages`, by: 200_000 }]);
  const before = await fleet.lineSize();
  await fleet.publish("late", 300);
  await fleet.clock.advance(5_000);
  const after = await fleet.lineSize();
  assert.ok(after < before, `the line went from ${before} to ${after} entries`);

  await fleet.clock.advance(70_000);
  assert.deepEqual(fleet.runs, { starts: 600, messages: 600 });
  assert.deepEqual(fleet.warningCodes, ["fairQueueFull"]);
});

fleetTest("with perKey, a capped backlog leaves the idle slots to other keys", async (fleet) => {
  fleet.jobMs = (tenant) => tenant === "big" ? 50_000 : 1_000;
  await fleet.publish("big", 1_000);
  fleet.worker({ ...FAIR, perKey: 2 });
  await fleet.assertNewTenantStartsWithinASecond();
  await fleet.publish("quick", 200);
  await fleet.clock.advance(110_000);
  assert.equal(fleet.startsOf("quick").length, 200);
  // The big tenant starts two jobs at each of 0 s, 50 s and 100 s.
  assert.equal(fleet.startsOf("big").length, 6);
  assert.deepEqual(fleet.warningCodes, []);
});

const JOB_DURATIONS = [
  { bigMs: 1_000, lateMs: 1_000 },
  { bigMs: 250, lateMs: 1_000 },
  { bigMs: 1_000, lateMs: 250 },
];

for (const { bigMs, lateMs } of JOB_DURATIONS) {
  fleetTest(
    `with perKey, backlogs of ${bigMs} ms jobs and ${lateMs} ms jobs both run at their caps`,
    async (fleet) => {
      fleet.jobMs = (tenant) => tenant === "big" ? bigMs : lateMs;
      await fleet.publish("big", 1_000);
      fleet.worker({ ...FAIR, max: 20, perKey: 2 });
      await fleet.clock.advance(5_100);
      await fleet.publish("late", 120);
      fleet.starts = [];
      await fleet.clock.advance(60 * lateMs);
      // Two slots can start 120 of the late tenant's jobs in this time. The margin is two jobs.
      const lateStarts = fleet.startsOf("late").length;
      assert.ok(lateStarts >= 118, `the late tenant started ${lateStarts} jobs`);
      assert.equal(fleet.startsOf("big").length, 120 * lateMs / bigMs);
    },
  );
}

fleetTest("a newer version replaces a message in the line without a warning", async (fleet) => {
  await fleet.publish("big", 300);
  fleet.worker();
  for (const note of ["old", "new"]) {
    await fleet.clock.advance(1_000);
    if (note === "new") await fleet.assertIsInLine("page-7");
    await fleet.publisher.publish(URN, { tenant: "big", note }, {
      messageId: "page-7",
      cancelable: true,
    });
    await fleet.clock.advance(300);
    await fleet.publish("big", 50);
  }
  await fleet.clock.advance(45_000);
  // There are 300 + 2 × 50 ordinary messages, and one version of "page-7".
  assert.deepEqual(fleet.runs, { starts: 401, messages: 401 });
  assert.equal(fleet.starts.find(({ id }) => id === "page-7")?.note, "new");
  assert.deepEqual(fleet.warningCodes, []);
});

fleetTest("with perKey, two workers do not pass messages back and forth", async (fleet) => {
  fleet.jobMs = (tenant) => tenant === "big" ? 1_000 : 250;
  let moves = 0;
  fleet.faults["put"] = (call) => {
    moves++;
    // Break an endless exchange, so that the test fails instead of hanging.
    return moves > 1_000 ? refuse() : call();
  };
  await fleet.publish("big", 600);
  fleet.worker({ ...FAIR, max: 20, perKey: 2 });
  fleet.worker({ ...FAIR, max: 20, perKey: 2 });
  await fleet.clock.advance(10_000);
  await fleet.publish("quick", 800);
  await fleet.clock.advance(55_000);
  assert.ok(moves <= 300, `${moves} moves exceed the budget`);
  assert.equal(fleet.startsOf("quick").length, 800);
});

fleetTest("with perKey, a lone tenant runs at its cap", async (fleet) => {
  await fleet.publish("big", 300);
  fleet.worker({ ...FAIR, perKey: 3 });
  await fleet.clock.advance(49_500);
  // Three jobs start each second, from 0 s to 49 s.
  assert.equal(fleet.starts.length, 3 * 50);
  await fleet.clock.advance(51_000);
  assert.deepEqual(fleet.runs, { starts: 300, messages: 300 });
});

fleetTest("a message whose attempts only the broker has counted is not moved", async (fleet) => {
  const transport = memory({ store: fleet.broker });
  const { subscribe } = transport;
  transport.subscribe = async (queue, options) => {
    const source = await subscribe(queue, options);
    const receive = source.receive.bind(source);
    source.receive = async (max, waitMs) =>
      (await receive(max, waitMs)).map((delivery) =>
        Object.assign(delivery, { counting: { floor: 1 } })
      );
    return source;
  };
  const companion = defineCompanion(fleet.store);
  const bq = new BabelQueue(transport, { companion, clock: fleet.clock, onEvent() {} });
  fleet.clients.push(bq.handle(URN, () => fleet.clock.sleep(1_000)));
  await fleet.publish("big", 100);
  void bq.run({ concurrency: FAIR });
  await fleet.clock.advance(3_500);
  assert.equal(await fleet.lineSize(), 0);
  await fleet.clock.advance(7_000);
  assert.deepEqual(await fleet.publisher.size(), { ready: 0, delayed: 0, inFlight: 0, timers: 0 });
});

fleetTest("cancel() removes a message that waits in the line", async (fleet) => {
  await fleet.publish("big", 50);
  fleet.worker();
  await fleet.clock.advance(300);
  await fleet.publisher.publish(URN, { tenant: "big" }, { messageId: "page-7", cancelable: true });
  await fleet.clock.advance(10);
  await fleet.publish("big", 100);
  await fleet.clock.advance(1_500);
  await fleet.assertIsInLine("page-7");
  assert.equal(await fleet.publisher.cancel("page-7"), true);
  await fleet.clock.advance(20_000);
  assert.deepEqual(fleet.runs, { starts: 150, messages: 150 });
});

// `fair` cannot be combined with `perKey: 1`, so that warning needs different advice.
const BACKLOG_WARNINGS = [
  { perKey: 2, advice: /'concurrency.fair'/ },
  { perKey: 1, advice: /lookAhead/ },
];

for (const { perKey, advice } of BACKLOG_WARNINGS) {
  fleetTest(
    `with perKey ${perKey} and without fair, a worker warns once if a backlog keeps slots idle`,
    async (fleet) => {
      // This backlog fits in the worker's look-ahead, so it would not block other keys.
      await fleet.publish("big", 90);
      fleet.worker({ max: 10, perKey, key });
      await fleet.clock.advance(15_000);
      assert.deepEqual(fleet.warningCodes, []);

      // The backlog now exceeds the look-ahead.
      await fleet.publish("big", 500);
      await fleet.clock.advance(60_000);
      assert.deepEqual(fleet.warningCodes, ["keyBacklog"]);
      assert.match(fleet.warnings[0]!.message, advice);
    },
  );
}

const createClient = (options: object) => new BabelQueue(memory(), { onEvent() {}, ...options });
const clientWithCompanion = (concurrency: object) => createClient({ companion: true, concurrency });
const invalidOption = (message: RegExp) => ({ code: "invalid_option", message });

test("the constructor, run() and consume() reject fair without a companion", async () => {
  assert.throws(
    () => createClient({ concurrency: FAIR }),
    invalidOption(/set the option 'companion'/),
  );
  await assert.rejects(createClient({}).run({ concurrency: FAIR }), invalidOption(/'companion'/));
  await assert.rejects(
    createClient({}).consume({ concurrency: FAIR }),
    invalidOption(/'companion'/),
  );
});

const INVALID_CONCURRENCY = [
  {
    what: "fair with perKey: 1",
    concurrency: { ...FAIR, perKey: 1 },
    error: /runs each key's messages in order/,
  },
  {
    what: "fair without a key function, if the broker has no keys",
    concurrency: { fair: true },
    error: /does not support message keys/,
  },
  {
    what: "a value of fair that is not a boolean",
    concurrency: { ...FAIR, fair: "yes" },
    error: /concurrency.fair/,
  },
  {
    what: "a key function without fair or perKey",
    concurrency: { max: 10, key },
    error: /concurrency.perKey/,
  },
];

for (const { what, concurrency, error } of INVALID_CONCURRENCY) {
  test(`the constructor rejects ${what}`, () => {
    assert.throws(() => clientWithCompanion(concurrency), invalidOption(error));
  });
}

test("receiveMessages() rejects a client with fair", async () => {
  await assert.rejects(
    receiveMessages(clientWithCompanion(FAIR), []),
    invalidOption(/webhook or Lambda/),
  );
});

test("the constructor accepts a key function with fair: false", async () => {
  await clientWithCompanion({ ...FAIR, fair: false }).close();
});

test("reserveRound() gives a key consecutive rounds from the head, and limits the new keys in the head round", () => {
  const rounds = new Rounds();
  const reserveFor = (tenants: string[]) => tenants.map((tenant) => rounds.reserveRound(tenant));
  rounds.observe(100, true);
  assert.deepEqual(reserveFor(["a", "a", "b", "a"]), [100, 101, 100, 102]);

  // The head advances to round 102, in which only "a" has a message.
  rounds.observe(102, true);
  assert.deepEqual(reserveFor(["a", "b"]), [103, 102]);

  // At most 20 keys may join the head round, so that it can finish.
  const newKeyRounds = Array.from({ length: 30 }, (_, n) => rounds.reserveRound(`new-${n}`));
  assert.equal(newKeyRounds.at(-1), 103);

  // Once the line is empty, "a" starts at the head again.
  rounds.observe(undefined, false);
  assert.equal(rounds.reserveRound("a"), rounds.head);
});

fleetTest("an import skips a cancelable timer that waits in its queue's line", async (fleet) => {
  const reminder = { delayMs: 300, cancelable: true, messageId: "reminder" };
  await fleet.publish("big", 100);
  await fleet.publisher.publish(URN, { tenant: "big" }, reminder);
  const backup = await Array.fromAsync(exportTimers(fleet.publisher, "default"));
  fleet.worker();
  await fleet.clock.advance(400);
  await fleet.publish("big", 50);
  await fleet.clock.advance(2_000);
  await fleet.assertIsInLine("reminder");

  const { failed, error } = await (await planImport(fleet.publisher, () => backup)).apply();

  assert.deepEqual({ failed, error }, { failed: 0, error: undefined });
  await fleet.clock.advance(20_000);
  assert.deepEqual(fleet.runs, { starts: 151, messages: 151 });
});

for (
  const { what, change, isMoved } of [
    {
      what: "agrees with its body",
      change: { route: URN, counting: { replaces: 0 } },
      isMoved: true,
    },
    { what: "replaces the body's attempts", change: { counting: { replaces: 1 } }, isMoved: false },
    { what: "counts more attempts", change: { counting: { beside: 1 } }, isMoved: false },
    { what: "names another type", change: { route: `${URN}:again` }, isMoved: false },
  ]
) {
  const result = isMoved ? "moved" : "not moved";
  fleetTest(`a message whose native metadata ${what} is ${result} to the line`, async (fleet) => {
    await fleet.publish("big", 100);
    const worker = fleet.client({}, (transport) => ({
      ...transport,
      async subscribe(queue, options) {
        const subscription = await transport.subscribe(queue, options);
        const receive = subscription.receive.bind(subscription);
        subscription.receive = async (...args) =>
          (await receive(...args)).map((delivery) => Object.assign(delivery, change));
        return subscription;
      },
    }));
    worker.handle(`${URN}:again`, () => fleet.clock.sleep(1_000));
    void worker.run({ concurrency: FAIR });
    await fleet.clock.advance(3_000);

    assert.equal(await fleet.lineSize() > 0, isMoved);
  });
}
