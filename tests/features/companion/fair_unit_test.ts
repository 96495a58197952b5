/**
 * Fair queues: keys take turns, nothing is lost or repeated, and the option is refused where it cannot work.
 *
 * @module
 * @level unit
 * @portable long
 */

import { BabelQueue, memory, MemoryStore, PublishUncertainError } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { fakeClock } from "@bq/core/testing";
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

type Fault = (call: () => Promise<unknown>, ...args: never[]) => Promise<unknown>;

class Fleet {
  clock = fakeClock();
  broker = new MemoryStore();
  store = new MemoryCompanionStore();
  calls: string[] = [];
  faults: Record<string, Fault> = {};
  starts: { tenant: string; id: string; atMs: number }[] = [];
  warnings: { code: string; message: string }[] = [];
  clients: BabelQueue[] = [];
  jobMs = (_tenant: string) => 1_000;
  web = this.client();

  client(options: object = {}) {
    const store = new Proxy(this.store, {
      get: (target, name: "put") =>
        typeof target[name] !== "function" ? target[name] : (...args: [never]) => {
          this.calls.push(name);
          const call = () => target[name](...args);
          const fault = this.faults[name] ?? this.faults["all"];
          return fault ? fault(call, ...args) : call();
        },
    });
    const bq = new BabelQueue(memory({ store: this.broker }), {
      companion: defineCompanion(store),
      deadLetter: true,
      clock: this.clock,
      onEvent: (event) => void (event.type === "warning" && this.warnings.push(event)),
      ...options,
    });
    this.clients.push(bq);
    return bq.handle(URN, async (data, { messageId }) => {
      const tenant = String(data["tenant"]);
      this.starts.push({ tenant, id: messageId, atMs: this.clock.now() });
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
    return this.web.publishMany(messages);
  }

  async during<T>(work: Promise<T>, ms = 2_000) {
    return (await Promise.all([work, this.clock.advance(ms)]))[0];
  }

  /** Publishes one message of a new tenant, and returns its wait. */
  async waitOfNewcomer(tenant = "small") {
    const sinceMs = this.clock.now();
    await this.publish(tenant, 1);
    await this.clock.advance(5_000);
    return (this.of(tenant)[0]?.atMs ?? Infinity) - sinceMs;
  }

  of(tenant: string) {
    return this.starts.filter((one) => one.tenant === tenant);
  }

  async inLine() {
    return (await this.store.count(LINE)).count;
  }

  get runs() {
    return { starts: this.starts.length, messages: new Set(this.starts.map(({ id }) => id)).size };
  }

  get codes() {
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
      await fleet.during(Promise.all(fleet.clients.map((one) => one.close())), 60_000);
    }
  });
}

const refuse = () => Promise.reject(new Error("connection refused"));

fleetTest("a small tenant passes a backlog, and the big one keeps every slot", async (fleet) => {
  await fleet.publish("big", 600);
  fleet.worker();
  assert.ok(await fleet.waitOfNewcomer("behind") <= 1_000);
  assert.ok(await fleet.waitOfNewcomer("later") <= 1_000);
  assert.equal((await fleet.web.size()).ready, 602 - fleet.starts.length);
  await fleet.clock.advance(51_000);
  assert.deepEqual(fleet.runs, { starts: 602, messages: 602 });
  assert.deepEqual({ line: await fleet.inLine(), codes: fleet.codes }, { line: 0, codes: [] });
});

fleetTest("backlogs share the starts, also one without a key", async (fleet) => {
  await fleet.publish("first", 500);
  await fleet.publish(null, 500);
  fleet.worker();
  await fleet.clock.advance(5_000);
  await fleet.publish("late", 500);
  await fleet.clock.advance(2_000);
  fleet.starts = [];
  await fleet.clock.advance(30_000);
  const counts = [...Map.groupBy(fleet.starts, ({ tenant }) => tenant).values()];
  assert.deepEqual(counts.map(({ length }) => Math.round(length / 10)), [10, 10, 10]);
});

fleetTest("a steady tenant at the worker's pace does not starve a backlog", async (fleet) => {
  await fleet.publish("big", 500);
  fleet.worker();
  for (let step = 0; step < 400; step++) {
    await fleet.clock.advance(100);
    await fleet.publish("steady", 1);
  }
  const share = fleet.of("big").length / fleet.starts.length;
  assert.ok(share >= 0.2, `a share of ${share}`);
});

fleetTest("without a backlog nothing is moved", async (fleet) => {
  fleet.worker();
  for (let step = 0; step < 100; step++) {
    await fleet.publish(`tenant-${step % 3}`, 1);
    await fleet.clock.advance(110);
  }
  assert.deepEqual(fleet.calls.filter((name) => /put|swap|change|count|list/.test(name)), []);
});

fleetTest("a worker without the option looks once a minute, and empties a line", async (fleet) => {
  const looks: unknown[] = [];
  fleet.faults["claim"] = (
    call,
    { queues }: { queues: string[] },
  ) => (queues.includes(LINE) && looks.push(queues), call());
  const idle = fleet.client();
  void idle.run({ queues: ["default", "other"], concurrency: 10 });
  await fleet.clock.advance(150_000);
  assert.deepEqual(looks, Array(3).fill([LINE, "line memory:other"]));
  idle.pause();
  await fleet.publish("big", 300);
  const fair = fleet.worker();
  await fleet.clock.advance(2_500);
  await fleet.during(fair.close());
  assert.ok(await fleet.inLine() > 250);
  idle.resume();
  await fleet.clock.advance(60_000);
  assert.deepEqual(fleet.runs, { starts: 300, messages: 300 });
});

for (const concurrency of [FAIR, { ...FAIR, perKey: 5 }, 10]) {
  fleetTest(
    `consume does not end before the line: ${JSON.stringify(concurrency)}`,
    async (fleet) => {
      await fleet.publish("big", 300);
      const fair = fleet.worker();
      await fleet.clock.advance(1_500);
      await fleet.during(fair.close());
      const left = 300 - fleet.starts.length;
      const consumed = fleet.client().consume({ concurrency, waitMs: 0 });
      assert.equal((await fleet.during(consumed, 90_000)).handled, left);
    },
  );
}

fleetTest("a mixed fleet with pauses and deploys runs each message once", async (fleet) => {
  fleet.jobMs = () => 200;
  await fleet.publish("big", 2_000);
  let moved = 0;
  fleet.faults["put"] = (call, timers: unknown[]) => (moved += timers.length, call());
  fleet.worker(10);
  for (const liveMs of [150, 700, 3_000]) {
    const bq = fleet.worker();
    await fleet.clock.advance(liveMs);
    bq.pause();
    await fleet.clock.advance(300);
    bq.resume();
    await fleet.clock.advance(liveMs);
    await fleet.during(bq.close());
  }
  await fleet.clock.advance(90_000);
  assert.deepEqual(fleet.runs, { starts: 2_000, messages: 2_000 });
  assert.ok(moved > 1_500 && moved < 2_200, `${moved} moves`);
});

const OUTAGES: Record<string, Record<string, Fault>> = {
  down: { all: refuse },
  full: { put: () => Promise.reject(markFull(new Error("out of memory"))) },
};
for (const [name, faults] of Object.entries(OUTAGES)) {
  fleetTest(`while the store is ${name}, messages run, with one warning`, async (fleet) => {
    await fleet.publish("big", 400);
    fleet.faults = faults;
    fleet.worker();
    await fleet.clock.advance(41_000);
    assert.deepEqual(fleet.runs, { starts: 400, messages: 400 });
    assert.deepEqual(fleet.codes, ["companionDown"]);
  });
}

for (const isMade of [true, false]) {
  fleetTest(`a move without an answer repeats nothing: made ${isMade}`, async (fleet) => {
    await fleet.publish("big", 400);
    fleet.faults["put"] = async (call) => {
      if (isMade) await call();
      fleet.faults = { all: refuse };
      throw new PublishUncertainError("the connection was lost");
    };
    fleet.worker();
    fleet.worker();
    await fleet.clock.advance(100_000);
    fleet.faults = {};
    await fleet.clock.advance(60_000);
    assert.deepEqual(fleet.runs, { starts: 400, messages: 400 });
  });
}

fleetTest("entries whose removal meets a long outage are not released again", async (fleet) => {
  await fleet.publish("big", 300);
  fleet.worker();
  fleet.worker();
  await fleet.clock.advance(3_500);
  fleet.faults["remove"] = () => (fleet.faults = { all: refuse }, refuse());
  await fleet.clock.advance(40_000);
  fleet.faults = {};
  await fleet.clock.advance(40_000);
  assert.deepEqual(fleet.runs, { starts: 300, messages: 300 });
});

fleetTest("an idle fair worker finds a line during a long poll", async (fleet) => {
  const idle = fleet.client({ pollTimeoutMs: 20_000 });
  void idle.run({ concurrency: FAIR });
  await fleet.clock.advance(2_000);
  await fleet.web.publish(URN, { tenant: "big" }, { delayMs: 3_600_000, cancelable: true });
  const [timer] = await fleet.store.list("memory:default", { max: 1 });
  await fleet.store.put([{ ...timer!, queue: LINE, dueAtMs: 1e9 }]);
  await fleet.clock.advance(1_500);
  assert.equal(fleet.starts.length, 1);
});

fleetTest("the claim of a dead worker comes back at the front", async (fleet) => {
  await fleet.publish("big", 1_000);
  fleet.worker();
  await fleet.clock.advance(1_500);
  const untilMs = 1e13 + fleet.clock.now() + 15_000;
  const claim = { queues: [LINE], nowMs: 1e13 - 1, untilMs, max: 5, maxBytes: 1e6 };
  const { timers } = await fleet.store.claim(claim);
  await fleet.clock.advance(25_000);
  assert.deepEqual(await fleet.store.find(timers.map(({ id }) => id)), Array(5).fill(undefined));
  assert.ok(await fleet.inLine() > 500);
});

fleetTest("an unreadable entry is parked as a timer, and holds up no other", async (fleet) => {
  const data = new TextEncoder().encode("no timer");
  await fleet.store.put([{ id: "bad", version: "bad", queue: LINE, dueAtMs: 1e9, data }]);
  await fleet.publish("big", 100);
  fleet.worker();
  await fleet.clock.advance(15_000);
  assert.deepEqual(fleet.runs, { starts: 100, messages: 100 });
  assert.deepEqual(fleet.codes, ["timerFailed"]);
  assert.equal((await fleet.web.size()).timers, 1);
});

fleetTest("beyond its bound in bytes, a line takes no more, and warns once", async (fleet) => {
  const page = "x".repeat(1_000_000);
  for (let part = 0; part < 16; part++) await fleet.publish("big", 10, { page });
  fleet.worker({ ...FAIR, max: 2 });
  await fleet.clock.advance(1_900);
  const inLine = await fleet.inLine();
  assert.ok(inLine >= 128 && inLine <= 140, `${inLine} in the line`);
  await fleet.clock.advance(85_000);
  assert.deepEqual(fleet.runs, { starts: 160, messages: 160 });
  assert.deepEqual(fleet.codes, ["fairQueueFull"]);
});

fleetTest("beyond its bound in number, a line takes no more, and warns once", async (fleet) => {
  await fleet.publish("big", 300);
  fleet.worker();
  await fleet.clock.advance(1_500);
  // As if other workers had moved so many.
  await fleet.store.change([{ key: `line ${hashOf(LINE)} messages`, by: 200_000 }]);
  const before = await fleet.inLine();
  await fleet.publish("late", 300);
  await fleet.clock.advance(5_000);
  assert.ok(await fleet.inLine() < before);
  await fleet.clock.advance(70_000);
  assert.deepEqual({ ...fleet.runs, codes: fleet.codes }, {
    starts: 600,
    messages: 600,
    codes: ["fairQueueFull"],
  });
});

fleetTest("with perKey, a capped backlog leaves the idle slots to other keys", async (fleet) => {
  fleet.jobMs = (tenant) => tenant === "big" ? 50_000 : 1_000;
  await fleet.publish("big", 1_000);
  fleet.worker({ ...FAIR, perKey: 2 });
  assert.ok(await fleet.waitOfNewcomer() <= 1_000);
  await fleet.publish("quick", 200);
  await fleet.clock.advance(110_000);
  assert.deepEqual(
    { quick: fleet.of("quick").length, big: fleet.of("big").length, codes: fleet.codes },
    { quick: 200, big: 6, codes: [] },
  );
});

for (const [bigMs, lateMs] of [[1_000, 1_000], [250, 1_000], [1_000, 250]] as const) {
  fleetTest(
    `with perKey, two backlogs run at their caps: ${bigMs} and ${lateMs} ms`,
    async (fleet) => {
      fleet.jobMs = (tenant) => tenant === "big" ? bigMs : lateMs;
      await fleet.publish("big", 1_000);
      fleet.worker({ ...FAIR, max: 20, perKey: 2 });
      await fleet.clock.advance(5_100);
      await fleet.publish("late", 120);
      fleet.starts = [];
      await fleet.clock.advance(60 * lateMs);
      assert.equal(fleet.of("late").length >= 118, true, `${fleet.of("late").length} starts`);
      assert.equal(fleet.of("big").length, 120 * lateMs / bigMs);
    },
  );
}

fleetTest("a newer version replaces a message in the line without a warning", async (fleet) => {
  await fleet.publish("big", 300);
  fleet.worker();
  for (const tenant of ["old", "new"]) {
    await fleet.clock.advance(1_000);
    await fleet.web.publish(URN, { tenant: "big", note: tenant }, {
      messageId: "page-7",
      cancelable: true,
    });
    await fleet.clock.advance(300);
    await fleet.publish("big", 50);
  }
  await fleet.clock.advance(45_000);
  assert.deepEqual({ ...fleet.runs, codes: fleet.codes }, {
    starts: 401,
    messages: 401,
    codes: [],
  });
});

fleetTest("with perKey, two workers do not pass messages back and forth", async (fleet) => {
  fleet.jobMs = (tenant) => tenant === "big" ? 1_000 : 250;
  let moves = 0;
  fleet.faults["put"] = (call) => ++moves > 1_000 ? refuse() : call();
  await fleet.publish("big", 600);
  fleet.worker({ ...FAIR, max: 20, perKey: 2 });
  fleet.worker({ ...FAIR, max: 20, perKey: 2 });
  await fleet.clock.advance(10_000);
  await fleet.publish("quick", 800);
  await fleet.clock.advance(55_000);
  assert.ok(moves <= 300, `${moves} moves`);
  assert.equal(fleet.of("quick").length, 800);
});

fleetTest("with perKey, a lone tenant runs at its cap", async (fleet) => {
  await fleet.publish("big", 300);
  fleet.worker({ ...FAIR, perKey: 3 });
  await fleet.clock.advance(49_500);
  assert.equal(fleet.starts.length, 150);
  await fleet.clock.advance(51_000);
  assert.deepEqual(fleet.runs, { starts: 300, messages: 300 });
});

fleetTest("a message that was counted beside its body is not moved", async (fleet) => {
  const transport = memory({ store: fleet.broker });
  const { subscribe } = transport;
  transport.subscribe = async (queue, options) => {
    const source = await subscribe(queue, options);
    const receive = source.receive.bind(source);
    source.receive = async (max, waitMs) =>
      (await receive(max, waitMs)).map((one) => Object.assign(one, { counting: { floor: 1 } }));
    return source;
  };
  const companion = defineCompanion(fleet.store);
  const bq = new BabelQueue(transport, { companion, clock: fleet.clock, onEvent() {} });
  fleet.clients.push(bq.handle(URN, () => fleet.clock.sleep(1_000)));
  await fleet.publish("big", 100);
  void bq.run({ concurrency: FAIR });
  await fleet.clock.advance(3_500);
  assert.equal(await fleet.inLine(), 0);
  await fleet.clock.advance(7_000);
  assert.deepEqual(await fleet.web.size(), { ready: 0, delayed: 0, inFlight: 0, timers: 0 });
});

fleetTest("cancel reaches a message in the line", async (fleet) => {
  await fleet.publish("big", 50);
  fleet.worker();
  await fleet.clock.advance(300);
  await fleet.web.publish(URN, { tenant: "big" }, { messageId: "page-7", cancelable: true });
  await fleet.clock.advance(10);
  await fleet.publish("big", 100);
  await fleet.clock.advance(1_500);
  assert.equal(await fleet.web.cancel("page-7"), true);
  await fleet.clock.advance(20_000);
  assert.deepEqual(fleet.runs, { starts: 150, messages: 150 });
});

for (const [perKey, cure] of [[2, /'concurrency.fair'/], [1, /lookAhead/]] as const) {
  fleetTest(`without fair, idle slots behind a key warn once: perKey ${perKey}`, async (fleet) => {
    await fleet.publish("big", 90);
    fleet.worker({ max: 10, perKey, key });
    await fleet.clock.advance(15_000);
    assert.deepEqual(fleet.codes, []);
    await fleet.publish("big", 500);
    await fleet.clock.advance(60_000);
    assert.deepEqual(fleet.codes, ["keyBacklog"]);
    assert.match(fleet.warnings[0]!.message, cure);
  });
}

test("fair is refused where it cannot work, with the reason", async () => {
  const client = (options: object) => new BabelQueue(memory(), { onEvent() {}, ...options });
  const refusal = (message: RegExp) => ({ code: "invalid_option", message });
  assert.throws(() => client({ concurrency: FAIR }), refusal(/set the option 'companion'/));
  await assert.rejects(client({}).run({ concurrency: FAIR }), refusal(/'companion'/));
  await assert.rejects(client({}).consume({ concurrency: FAIR }), refusal(/'companion'/));
  const withStore = (concurrency: object) => client({ companion: true, concurrency });
  assert.throws(
    () => withStore({ ...FAIR, perKey: 1 }),
    refusal(/runs each key's messages in order/),
  );
  assert.throws(() => withStore({ fair: true }), refusal(/does not support message keys/));
  assert.throws(() => withStore({ ...FAIR, fair: "yes" }), refusal(/concurrency.fair/));
  assert.throws(() => withStore({ max: 10, key }), refusal(/concurrency.perKey/));
  await assert.rejects(receiveMessages(withStore(FAIR), []), refusal(/webhook or Lambda/));
  await withStore({ ...FAIR, fair: false }).close();
});

test("rounds count from the head, and a stream of new keys lets a round end", () => {
  const rounds = new Rounds();
  rounds.observe(100);
  assert.deepEqual(["a", "a", "b", "a"].map((one) => rounds.reserveRound(one)), [
    100,
    101,
    100,
    102,
  ]);
  rounds.observe(102);
  assert.deepEqual(["a", "b"].map((one) => rounds.reserveRound(one)), [103, 102]);
  const stream = Array.from({ length: 30 }, (_, n) => rounds.reserveRound(`new-${n}`));
  assert.equal(stream.at(-1), 103);
  rounds.observe(undefined);
  assert.equal(rounds.reserveRound("a"), rounds.head);
});
