/**
 * Work for one tenant stays in the async context of that tenant, and a store that routes by it gets the right calls.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { DatabaseSync } from "node:sqlite";
import { BabelQueue, memory } from "@bq/core";
import {
  type Companion,
  companionAdmin,
  defineCompanion,
  MemoryCompanionStore,
  sqlCompanion,
} from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { searchTimers } from "@bq/core/operations";
import { sqliteExecutor } from "@bq/core/sql";
import { fakeClock } from "@bq/core/testing";
import { test } from "../../fixtures/harness.ts";
import { BROKERS, type Fixture, HOUR, SECOND, start, URN, withFixture } from "./fixture.ts";

const TENANTS = ["acme", "birch", "cedar"];
const tenant = new AsyncLocalStorage<string>();

const inEach = <T>(work: (name: string) => Promise<T>): Promise<T[]> =>
  Promise.all(TENANTS.map((name) => tenant.run(name, () => work(name))));

/** Returns an object that stands for the one of the current tenant. */
function routed<T extends object>(make: () => T, hidden?: string): T {
  const all = new Map(TENANTS.map((name) => [name, make()]));
  return new Proxy(all.get("acme")!, {
    get(first, name): unknown {
      const own = all.get(tenant.getStore()!) ?? first;
      const member = name === hidden ? undefined : Reflect.get(own, name);
      return typeof member === "function" ? member.bind(own) : member;
    },
  });
}

test("each tick passes the plugins in the context of its own declaration", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client();
    const headersOf: Record<string, unknown[]> = { acme: [], birch: [], cedar: [] };
    const traces = new Set<string>();
    bq.use({
      name: "tenant",
      publish: (_, next) => next({ headers: { tenant: tenant.getStore() ?? "none" } }),
    });
    bq.handle<{ name: string }>(URN, ({ name }, { headers, envelope }) => {
      headersOf[name]!.push(headers["tenant"]);
      traces.add(envelope.trace_id);
    });
    await clock.advance(HOUR - clock.now() % HOUR);
    await inEach((name) => bq.schedule(name, { everyMs: 10 * SECOND }, URN, { name }));
    await start(bq, clock);
    await clock.advance(35 * SECOND);
    assert.deepEqual(
      headersOf,
      Object.fromEntries(TENANTS.map((name) => [name, [name, name, name]])),
    );
    assert.equal(traces.size, 9);
  }));

const ROUTING: Record<string, () => Companion> = {
  "a routing SQL client": () =>
    sqlCompanion(sqliteExecutor(routed(() => new DatabaseSync(":memory:")))),
  "a store that names the place of each tenant": () =>
    defineCompanion(routed(() => new MemoryCompanionStore())),
  "a store that names no place": () =>
    defineCompanion(routed(() => new MemoryCompanionStore(), "place")),
};

for (const [kind, companionOf] of Object.entries(ROUTING)) {
  test(`timers and schedules go to their own tenant through ${kind}`, async () => {
    const clock = fakeClock();
    const bq = new BabelQueue(memory(), { companion: companionOf(), clock, onEvent() {} });
    const debounce = { messageId: "same-for-all", delayMs: HOUR, cancelable: true };
    await inEach((name) =>
      Promise.all([
        bq.publish(URN, { name: "replaced" }, debounce),
        bq.publish(URN, { name }, debounce),
        bq.publish(URN, { name }, { delayMs: HOUR, cancelable: true }),
        bq.schedule(name, { everyMs: HOUR }, URN, { name }),
      ])
    );
    const found = await inEach(async () => ({
      timers: (await Array.fromAsync(searchTimers(bq, "default"))).map(({ data }) =>
        data?.["name"]
      ),
      schedules: (await (await companionAdmin(bq)).schedules()).map(({ name }) => name),
    }));
    await bq.close();
    assert.deepEqual(
      found,
      TENANTS.map((name) => ({ timers: [name, name, name], schedules: [name] })),
    );
  });

  test(`parts end in their own tenant's job, whose id all tenants use, through ${kind}`, async () => {
    const options = { companion: companionOf(), clock: fakeClock(), onEvent() {} };
    const bq = new BabelQueue(memory(), options);
    const jobs = new Jobs(bq);
    const after = Array.from({ length: 10 }, () => ({ message: URN, data: {}, queue: "parts" }));
    await inEach(() => jobs.publish(URN, {}, { messageId: "same-for-all", after }));
    await inEach(async () => {
      const timers = await Array.fromAsync(searchTimers(bq, "parts"));
      await Promise.all(timers.map(({ id }) => jobs.cancel(id)));
    });
    const parts = await inEach(async () => (await jobs.status("same-for-all"))?.parts);
    await bq.close();
    assert.deepEqual(parts, TENANTS.map(() => ({ total: 10, ended: 10, failed: 0 })));
  });
}

function withoutPlace(work: (fixture: Fixture) => Promise<void>): Promise<void> {
  return withFixture(BROKERS.redis, (fixture) => {
    Object.defineProperty(fixture.store, "place", { value: undefined });
    return work(fixture);
  });
}

test("a store without a place gets the timers of one publishMany in one call", () =>
  withoutPlace(async ({ client, calls }) => {
    const { bq } = client();
    const one = { message: URN, data: {}, delayMs: HOUR };
    await bq.publishMany(Array.from({ length: 100 }, () => one));
    assert.deepEqual(
      { puts: calls.filter((name) => name === "put").length, timers: (await bq.size()).timers },
      { puts: 1, timers: 100 },
    );
  }));

test("a silent store without a place gets ten calls, and fails all publishes in six seconds", () =>
  withoutPlace(async (fixture) => {
    const { bq } = fixture.client();
    const codes: string[] = [];
    fixture.fault = () => new Promise<never>(() => {});
    for (let n = 0; n < 30; n++) {
      bq.publish(URN, {}, { delayMs: HOUR }).catch(({ code }) => codes.push(code));
    }
    await fixture.clock.advance(6 * SECOND);
    const countOf = (code: string): number => codes.filter((one) => one === code).length;
    assert.deepEqual({
      calls: fixture.calls.length,
      uncertain: countOf("publish_uncertain"),
      failed: countOf("publish_failed"),
    }, { calls: 10, uncertain: 10, failed: 20 });
  }));
