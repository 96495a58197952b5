/**
 * Tests jobs that are published with `transaction` (`features/jobs/outbox_rows.ts` and its
 * neighbours) on the in-memory outbox store: refusals, the relay's failures, and the readers' costs.
 * `outbox_model_test.ts` checks the protocol, and other tests use real transactions.
 *
 * A job is _committed_ while its row waits in the outbox for a relay.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { type JobPublishOptions, Jobs } from "@bq/core/jobs";
import { InMemoryOutboxStore, Outbox, OutboxRelay } from "@bq/core/outbox";
import { mapProvider } from "@bq/core/schema";
import type { Transport, TransportContext } from "@bq/core/transport";
import { UNFINISHED_RETENTION_MS } from "../../../features/jobs/record_format.ts";
import { test } from "../../fixtures/harness.ts";
import { bodiesOf, PAGE, work } from "./documents.ts";
import { type Fixture, HOUR, JOB, rejectAsStoreDown, withJobs } from "./fixture.ts";

const ID = "report-7";

interface OutboxFixture extends Fixture {
  readonly rows: InMemoryOutboxStore;
  readonly outbox: Outbox;
  readonly relay: OutboxRelay;
  /** The number of times that a reader has looked for rows. */
  readonly lookups: { count: number; fault?: () => Promise<never> };
  commit(options?: JobPublishOptions, data?: object, urn?: string): Promise<string>;
}

function testOutbox(title: string, check: (fixture: OutboxFixture) => Promise<void>): void {
  test(title, () =>
    withJobs({}, (fixture) => {
      const rows = new InMemoryOutboxStore();
      const lookups: OutboxFixture["lookups"] = { count: 0 };
      const rowsOfKey = rows.rowsOfKey.bind(rows);
      rows.rowsOfKey = (...args) => (lookups.count++, lookups.fault?.() ?? rowsOfKey(...args));
      const outbox = new Outbox(fixture.bq, rows);
      const jobs = new Jobs(fixture.bq, { outbox });
      return check(Object.assign(fixture, {
        jobs,
        rows,
        outbox,
        lookups,
        relay: new OutboxRelay(fixture.bq, rows),
        commit: (options = {}, data = {}, urn = JOB) =>
          jobs.publish(urn, data, { messageId: ID, ...options, transaction: null }),
      }));
    }));
}

for (
  const { what, options, cure } of [
    { what: "a key", options: { key: "account-7" }, cure: /outbox\.publish\(\)/ },
    { what: "parts", options: { after: [] }, cure: /'after' of jobs\.handle\(\)/ },
  ]
) {
  testOutbox(`a job with ${what} is refused in a transaction`, async ({ commit, rows }) => {
    await assert.rejects(commit(options), { code: "invalid_option", message: cure });
    assert.equal(rows.pendingCount(), 0);
  });
}

testOutbox("a key that a plugin adds is refused too", async ({ bq, commit, rows }) => {
  bq.use({ name: "keys", publish: (_, next) => next({ key: "account-7" }) });
  await assert.rejects(commit(), { code: "invalid_option", message: /'key'/ });
  assert.equal(rows.pendingCount(), 0);
});

testOutbox("a transaction is refused without an outbox", async ({ bq }) => {
  await assert.rejects(new Jobs(bq).publish(JOB, {}, { transaction: {} }), {
    code: "invalid_option",
    message: /new Jobs\(bq, \{ outbox \}\)/,
  });
});

for (
  const { what, create, message } of [
    { what: "a store", create: ({ rows }: OutboxFixture) => rows as never, message: /no Outbox/ },
    {
      what: "another client's outbox",
      create: ({ client, rows }: OutboxFixture) => new Outbox(client().bq, rows),
      message: /another client/,
    },
    {
      what: "an outbox with a custom store",
      create: ({ bq }: OutboxFixture) => new Outbox(bq, { save: () => Promise.resolve("1") }),
      message: /postgresStore/,
    },
  ]
) {
  testOutbox(`the option 'outbox' refuses ${what}`, (fixture) => {
    const outbox = create(fixture);
    assert.throws(() => new Jobs(fixture.bq, { outbox }), { code: "invalid_option", message });
    return Promise.resolve();
  });
}

testOutbox("a publish writes one row, and never calls the companion", async (fixture) => {
  fixture.calls.length = 0;
  await fixture.commit();
  assert.equal(fixture.rows.pendingCount(), 1);
  assert.deepEqual(fixture.calls, []);
});

testOutbox(
  "a committed job keeps its trace and headers, and its row is encrypted",
  async (fixture) => {
    const { bq, jobs, rows, relay } = fixture;
    const schemas = mapProvider({ [JOB]: { properties: { email: { "x-gdpr-sensitive": true } } } });
    bq.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32)) }));
    const received: unknown[] = [];
    jobs.handle(
      JOB,
      (data, { traceId, headers }) => void received.push({ ...data, ...headers, traceId }),
    );
    const traceId = crypto.randomUUID();
    await fixture.commit({ traceId, headers: { tenant: "7" } }, { email: "ada@example.com" });
    assert.doesNotMatch(JSON.stringify(await rows.fetchUnpublished(1)), /ada@example/);

    await relay.drain();
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(received, [{ email: "ada@example.com", tenant: "7", traceId }]);
  },
);

testOutbox("a committed job is waiting and has no parts", async ({ jobs, commit, clock }) => {
  await commit();
  const updatedAtMs = clock.now();
  assert.deepEqual(await jobs.status(ID), { id: ID, state: "waiting", attempt: 0, updatedAtMs });
  assert.deepEqual(await jobs.parts(ID), []);
});

testOutbox("a committed job keeps its delay", async (fixture) => {
  fixture.jobs.handle(JOB, () => "done");
  await fixture.commit({ delayMs: HOUR });
  await fixture.relay.drain();
  await fixture.run(HOUR - 1_000);
  assert.equal((await fixture.jobs.status(ID))?.state, "waiting");
  await fixture.clock.advance(2_000);
  assert.equal(await fixture.jobs.result(ID), "done");
});

testOutbox("a row whose id belongs to another URN is parked", async (fixture) => {
  await fixture.jobs.publish(PAGE, {}, { messageId: ID });
  await fixture.commit();
  await fixture.relay.drain();
  assert.match(fixture.seen.of("outboxParked")[0]!.error.message, /already has that id/);
});

testOutbox("a relay without Jobs keeps a job's row, and sends the plain rows", async (fixture) => {
  const { bq, seen } = fixture.client();
  delete bq.internals.startJobRows;
  await fixture.commit();
  await fixture.outbox.publish(null, PAGE, {});

  const result = await new OutboxRelay(bq, fixture.rows, { maxAttempts: 1 }).drain();

  assert.deepEqual(result, { published: 1, failed: 1, attempted: 2 });
  assert.match(seen.of("outboxFailed")[0]!.error.message, /new Jobs\(bq\)/);
  assert.deepEqual(seen.of("outboxParked"), []);
});

testOutbox(
  "plain rows flow while the companion is down, and jobs start after it",
  async (fixture) => {
    const { bq, relay, clock } = fixture;
    await fixture.commit();
    await fixture.outbox.publish(null, PAGE, {}, { queue: "pages" });
    fixture.fault = rejectAsStoreDown;
    await relay.drain();
    assert.equal((await bq.transport.size!("pages")).ready, 1);
    assert.equal(fixture.rows.pendingCount(), 1);

    // Only the relay's own probe can notice that the companion is back.
    fixture.fault = undefined;
    await clock.advance(60_000);
    await relay.drain();
    assert.equal((await bodiesOf(bq, "default")).length, 1);
  },
);

testOutbox("a plain message for a queue named '(jobs)' is sent unchanged", async (fixture) => {
  await fixture.outbox.publish(null, PAGE, {}, { queue: "(jobs)" });
  await fixture.relay.drain();
  assert.equal((await bodiesOf(fixture.bq, "(jobs)")).length, 1);
});

testOutbox(
  "a reader warns once of a row that it has seen for over ten seconds",
  async (fixture) => {
    const { jobs, clock, seen } = fixture;
    await fixture.commit();
    // The reader cannot tell this wait from a transaction that stayed open.
    await clock.advance(30_000);
    await jobs.status(ID);
    await clock.advance(10_000);
    await jobs.status(ID);
    assert.deepEqual(seen.of("warning"), []);

    await clock.advance(1);
    for (const _ of [1, 2]) await jobs.status(ID);
    assert.deepEqual(seen.of("warning").map(({ code }) => code), ["jobWaitsInOutbox"]);
    assert.match(seen.of("warning")[0]!.message, /Run an OutboxRelay/);
  },
);

for (
  const { ageMs, warnings } of [{ ageMs: 600_000, warnings: 0 }, { ageMs: 600_001, warnings: 1 }]
) {
  testOutbox(
    `the first read of a row that is ${ageMs} ms old emits ${warnings} warnings`,
    async (fixture) => {
      await fixture.commit();
      await fixture.clock.advance(ageMs);
      await fixture.jobs.status(ID);
      assert.equal(fixture.seen.of("warning").length, warnings);
    },
  );
}

testOutbox(
  "the first read of a failed row warns after ten seconds, and quotes its error",
  async ({ jobs, rows, clock, seen, commit }) => {
    await commit();
    await rows.markFailed("ob-1", "store down");
    await clock.advance(11_000);
    await jobs.status(ID);
    assert.match(seen.of("warning")[0]!.message, /store down/);
  },
);

testOutbox("the readers of an unfinished job look for no row", async (fixture) => {
  const { jobs } = fixture;
  jobs.handle(JOB, () => "done");
  await jobs.publish(JOB, {}, { messageId: ID, delayMs: 1_000 });
  await jobs.status(ID);
  await Promise.all([jobs.result(ID), work(fixture)]);
  assert.equal(fixture.lookups.count, 0);
});

testOutbox(
  "a watcher looks for a committed job's row once a second, and waits out an outage",
  async (fixture) => {
    const { jobs, clock, lookups } = fixture;
    jobs.handle(JOB, () => "done");
    await fixture.commit();
    const result = jobs.result(ID);
    await clock.advance(900);
    assert.equal(lookups.count, 1);

    lookups.fault = rejectAsStoreDown;
    await clock.advance(3_000);
    delete lookups.fault;
    await fixture.relay.drain();
    await work(fixture);
    assert.equal(await result, "done");
  },
);

for (const method of ["status", "result", "cancel", "erase"] as const) {
  testOutbox(
    `${method}() rejects after five seconds if its first lookup hangs`,
    async (fixture) => {
      fixture.lookups.fault = () => new Promise(() => {});
      const call = assert.rejects((fixture.jobs[method] as Jobs["erase"]).call(fixture.jobs, ID), {
        code: "connection",
        message: /after that transaction/,
      });
      await Promise.all([call, fixture.clock.advance(5_000)]);
    },
  );
}

testOutbox(
  "erase() clears a done parent whose id is committed again, and stops that row",
  async (fixture) => {
    const { jobs } = fixture;
    jobs.handle(JOB, () => "ada@example.com");
    await jobs.publish(JOB, {}, { messageId: ID, after: [{ message: JOB, data: {} }] });
    await work(fixture);
    const [part] = await jobs.parts(ID);
    await fixture.commit({ restart: "finished" });

    assert.equal(await jobs.erase(ID), true);
    await fixture.relay.drain();

    assert.equal((await jobs.status(part!.id))?.result, undefined);
    assert.equal((await jobs.status(ID))?.state, "cancelled");
    assert.deepEqual(await bodiesOf(fixture.bq, "default"), []);
  },
);

testOutbox(
  "a second cancel finds nothing to stop, even after the record has expired",
  async (fixture) => {
    await fixture.jobs.publish(JOB, {}, { messageId: ID });
    await fixture.commit();
    assert.equal(await fixture.jobs.cancel(ID), true);
    await fixture.clock.advance(8 * 24 * HOUR);

    assert.equal(await fixture.jobs.cancel(ID), false);
    let runs = 0;
    fixture.jobs.handle(JOB, () => void runs++);
    await fixture.relay.drain();
    await work(fixture);
    assert.equal(runs, 0);
  },
);

testOutbox("a transaction that is undefined is refused", async ({ jobs, records }) => {
  await assert.rejects(jobs.publish(JOB, {}, { transaction: undefined }), {
    code: "invalid_option",
    message: /'transaction' is undefined/,
  });
  assert.equal(await records(), 0);
});

testOutbox("an unfinished job can be cancelled while the database is down", async (fixture) => {
  await fixture.jobs.publish(JOB, {}, { messageId: ID });
  fixture.lookups.fault = rejectAsStoreDown;
  assert.equal(await fixture.jobs.cancel(ID), true);
});

testOutbox(
  "a row that waits for a cancelled job's message is tried every two seconds",
  async (fixture) => {
    const { jobs, relay, clock, seen } = fixture;
    jobs.handle(JOB, ({ n }) => n);
    await jobs.cancel(await jobs.publish(JOB, { n: 1 }, { messageId: ID }));
    await fixture.commit({}, { n: 2 });
    for (let tries = 0; tries < 10; tries++) {
      await relay.drain();
      await clock.advance(2_000);
    }
    assert.equal(seen.of("outboxFailed").length, 10);
    assert.match(seen.of("outboxFailed")[0]!.error.message, /starts by itself/);

    await work(fixture);
    await relay.drain();
    await work(fixture);
    assert.equal(await jobs.result(ID), 2);
  },
);

testOutbox(
  "a job fails for its readers if a done job of another URN has its id",
  async (fixture) => {
    const { jobs } = fixture;
    jobs.handle(PAGE, () => "page");
    await jobs.publish(PAGE, {}, { messageId: ID });
    await work(fixture);
    await fixture.commit();

    assert.equal((await jobs.status(ID))?.state, "failed");
    await assert.rejects(jobs.result(ID), { code: "job_failed", message: /already has that id/ });
  },
);

for (
  const { what, behindMs, parked } of [
    { what: "parks a row that seems a second", behindMs: 1_000, parked: 1 },
    { what: "parks a row that seems a minute", behindMs: 60_000, parked: 1 },
    { what: "deletes a row that is over a minute", behindMs: 60_001, parked: 0 },
  ]
) {
  testOutbox(`a relay ${what} older than a cancel which did not find it`, async (fixture) => {
    await fixture.commit();
    await fixture.clock.advance(behindMs);
    // This client has no outbox, so it cannot find the row.
    await fixture.client().jobs.cancel(ID);
    await fixture.relay.drain();

    assert.equal(fixture.rows.pendingCount(), parked);
    assert.equal(fixture.seen.of("outboxParked").length, parked);
    assert.equal((await fixture.jobs.status(ID))?.state, "cancelled");
    assert.deepEqual(await bodiesOf(fixture.bq, "default"), []);
  });
}

testOutbox("a relay deletes a row that a cancel has found", async (fixture) => {
  await fixture.commit();
  await fixture.clock.advance(1_000);
  await fixture.jobs.cancel(ID);
  await fixture.relay.drain();
  assert.equal(fixture.rows.pendingCount(), 0);
});

for (
  const { broker, attempts } of [
    { broker: "disconnected", attempts: 0 },
    { broker: "connected", attempts: 1 },
    { broker: "not needed yet", attempts: 1 },
  ]
) {
  test(`a start that times out uses ${attempts} attempts if the broker is ${broker}`, () => {
    let context: TransportContext | undefined;
    const captureContext = (transport: Transport): Transport => {
      const open = transport.open.bind(transport);
      transport.open = (given, options) => open(context = given, options);
      return transport;
    };
    return withJobs({}, async (fixture) => {
      const { bq, clock } = fixture;
      const rows = new InMemoryOutboxStore();
      await new Jobs(bq, { outbox: new Outbox(bq, rows) }).publish(JOB, {}, { transaction: null });
      if (broker !== "not needed yet") await bq.size();
      if (broker === "disconnected") context!.emit({ type: "disconnected" });
      fixture.fault = () => new Promise(() => {});

      // The relay's timeout is shorter than the companion's own.
      const flushing = new OutboxRelay(bq, rows, { timeoutMs: 100 }).flush();
      await Promise.allSettled([flushing, clock.advance(200)]);

      assert.equal(rows.attemptsOf("ob-1"), attempts);
      assert.equal(rows.pendingCount(), 1);
    }, captureContext);
  });
}

testOutbox("a row that was parked after a cancel never reads as a waiting job", async (fixture) => {
  const { jobs, clock, seen } = fixture;
  await fixture.commit();
  await clock.advance(1_000);
  await fixture.client().jobs.cancel(ID);
  await fixture.relay.drain();
  await clock.advance(UNFINISHED_RETENTION_MS + HOUR);

  assert.equal(fixture.rows.pendingCount(), 1);
  assert.equal(await jobs.status(ID), undefined);
  assert.deepEqual(seen.of("warning"), []);
});

testOutbox("a row that was parked after a cancel blocks no later job", async (fixture) => {
  const { jobs, clock, relay } = fixture;
  jobs.handle(JOB, ({ n }) => n);
  await fixture.commit({}, { n: 1 });
  await clock.advance(1_000);
  await fixture.client().jobs.cancel(ID);
  await relay.drain();
  await clock.advance(1_000);
  await fixture.commit({}, { n: 2 });
  await relay.drain();
  await work(fixture);

  assert.equal(fixture.rows.pendingCount(), 1);
  assert.equal((await jobs.status(ID))?.result, 2);
});

testOutbox("a row that waits for a retry stays ahead of a later row of its id", async (fixture) => {
  const { jobs, clock, relay } = fixture;
  jobs.handle(JOB, ({ n }) => n);
  for (const n of [1, 2]) await fixture.commit({}, { n });
  fixture.fault = rejectAsStoreDown;
  await relay.flush();
  assert.deepEqual(["ob-1", "ob-2"].map((id) => fixture.rows.attemptsOf(id)), [1, 0]);
  fixture.fault = undefined;
  await clock.advance(60_000);
  await relay.drain();
  await work(fixture);

  assert.equal((await jobs.status(ID))?.result, 1);
});
