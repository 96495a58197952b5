/**
 * Tests that the companion (`features/companion/`, mainly `store/call_line.ts`) does each tenant's
 * work in that tenant's async context, so that a store can route its calls by tenant.
 *
 * A _timer_ is a delayed message in the store, and a _tick_ is one run of a schedule. A store's
 * `place` identifies the server that a call would reach. Requests from different callers are
 * batched only if they have the same `place`.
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

const inEachTenant = <T>(work: (name: string) => Promise<T>): Promise<T[]> =>
  Promise.all(TENANTS.map((name) => tenant.run(name, () => work(name))));

/** Creates one instance per tenant, and returns a proxy for the current tenant's instance. */
function routedByTenant<T extends object>(create: () => T, hiddenMember?: string): T {
  const instances = new Map(TENANTS.map((name) => [name, create()]));
  return new Proxy(instances.get("acme")!, {
    get(first, name): unknown {
      const own = instances.get(tenant.getStore()!) ?? first;
      const member = name === hiddenMember ? undefined : Reflect.get(own, name);
      return typeof member === "function" ? member.bind(own) : member;
    },
  });
}

test("publish plugins run for each tick in the async context of its schedule() call", () =>
  withFixture(BROKERS.redis, async ({ clock, client }) => {
    const { bq } = client();
    const tenantHeadersBySchedule: Record<string, unknown[]> = { acme: [], birch: [], cedar: [] };
    const traceIds = new Set<string>();
    bq.use({
      name: "tenant",
      publish: (_, next) => next({ headers: { tenant: tenant.getStore() ?? "none" } }),
    });
    bq.handle<{ name: string }>(URN, ({ name }, { headers, envelope }) => {
      tenantHeadersBySchedule[name]!.push(headers["tenant"]);
      traceIds.add(envelope.trace_id);
    });
    // Start on a full hour, so that the ticks are due after 10, 20 and 30 s.
    await clock.advance(HOUR - clock.now() % HOUR);
    await inEachTenant((name) => bq.schedule(name, { everyMs: 10 * SECOND }, URN, { name }));
    await start(bq, clock);
    await clock.advance(35 * SECOND);

    assert.deepEqual(
      tenantHeadersBySchedule,
      Object.fromEntries(TENANTS.map((name) => [name, [name, name, name]])),
    );
    // Three schedules have ticked three times, and each tick has its own trace.
    assert.equal(traceIds.size, 9);
  }));

const ROUTING_COMPANIONS: Record<string, () => Companion> = {
  "a routing SQL client": () =>
    sqlCompanion(sqliteExecutor(routedByTenant(() => new DatabaseSync(":memory:")))),
  "a store with a `place` for each tenant": () =>
    defineCompanion(routedByTenant(() => new MemoryCompanionStore())),
  "a store without a `place`": () =>
    defineCompanion(routedByTenant(() => new MemoryCompanionStore(), "place")),
};

for (const [kind, createCompanion] of Object.entries(ROUTING_COMPANIONS)) {
  test(`timers and schedules go to their own tenant through ${kind}`, async () => {
    const clock = fakeClock();
    const bq = new BabelQueue(memory(), { companion: createCompanion(), clock, onEvent() {} });
    const debounce = { messageId: "same-for-all", delayMs: HOUR, cancelable: true };
    await inEachTenant((name) =>
      Promise.all([
        bq.publish(URN, { name: "replaced" }, debounce),
        bq.publish(URN, { name }, debounce),
        bq.publish(URN, { name }, { delayMs: HOUR, cancelable: true }),
        bq.schedule(name, { everyMs: HOUR }, URN, { name }),
      ])
    );
    const found = await inEachTenant(async () => ({
      timers: (await Array.fromAsync(searchTimers(bq, "default"))).map(({ data }) =>
        data?.["name"]
      ),
      schedules: (await (await companionAdmin(bq)).schedules()).map(({ name }) => name),
    }));

    await bq.close();
    // Each tenant has the replacement message, the message with its own id, and the next tick.
    assert.deepEqual(
      found,
      TENANTS.map((name) => ({ timers: [name, name, name], schedules: [name] })),
    );
  });

  test(`if tenants use the same job id, cancelled parts count toward their own tenant's job through ${kind}`, async () => {
    const options = { companion: createCompanion(), clock: fakeClock(), onEvent() {} };
    const bq = new BabelQueue(memory(), options);
    const jobs = new Jobs(bq);
    // The job's parts are the messages in `after`.
    const after = Array.from({ length: 10 }, () => ({ message: URN, data: {}, queue: "parts" }));
    await inEachTenant(() => jobs.publish(URN, {}, { messageId: "same-for-all", after }));
    await inEachTenant(async () => {
      const timers = await Array.fromAsync(searchTimers(bq, "parts"));
      await Promise.all(timers.map(({ id }) => jobs.cancel(id)));
    });
    const parts = await inEachTenant(async () => (await jobs.status("same-for-all"))?.parts);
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

test("publishMany() stores all its timers in one put(), even if the store has no `place`", () =>
  withoutPlace(async ({ client, calls }) => {
    const { bq } = client();
    const delayed = { message: URN, data: {}, delayMs: HOUR };
    await bq.publishMany(Array.from({ length: 100 }, () => delayed));
    assert.equal(calls.filter((name) => name === "put").length, 1);
    assert.equal((await bq.size()).timers, 100);
  }));

test("if a store without a `place` hangs, it gets ten calls, and all publishes reject within 6 s", () =>
  withoutPlace(async (fixture) => {
    const { bq } = fixture.client();
    const codes: string[] = [];
    fixture.fault = () => new Promise<never>(() => {});
    for (let n = 0; n < 30; n++) {
      bq.publish(URN, {}, { delayMs: HOUR }).catch(({ code }) => codes.push(code));
    }
    // A call times out after 5 s, and the store has 1 s more to reject.
    await fixture.clock.advance(6 * SECOND);

    // At most ten calls run concurrently. The other 20 publishes never reach the store.
    const countOf = (wanted: string): number => codes.filter((code) => code === wanted).length;
    assert.equal(fixture.calls.length, 10);
    assert.equal(countOf("publish_uncertain"), 10);
    assert.equal(countOf("publish_failed"), 20);
  }));
