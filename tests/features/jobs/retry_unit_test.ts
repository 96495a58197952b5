/**
 * Tests `planRetryJobs`, which runs failed jobs again from their dead letters
 * (`features/operations/changing/retry_*.ts`).
 *
 * A retry sets the job's status _record_ to `waiting`, and stores its message in the companion as a
 * _timer_. It then publishes the message, and removes the timer and the dead letter. A _parent_ is
 * a job that waits for other jobs, its _parts_.
 *
 * @module
 * @level unit
 */

import { type BabelQueueOptions, NonRetriableError } from "@bq/core";
import {
  planDrop,
  planDropTimers,
  planRedrive,
  planRetryJobs,
  planSendTimers,
  search,
} from "@bq/core/operations";
import assert from "node:assert/strict";
import { bytes, text } from "../../fixtures/bytes.ts";
import { test } from "../../fixtures/harness.ts";
import { type Fixture, HOUR, JOB, rejectAsStoreDown, withJobs } from "./fixture.ts";

const PART = "urn:babel:photos:resize";
type Options = Parameters<typeof planRetryJobs>[1];

/**
 * Creates a service whose jobs fail while `isDown` is true, as it is at first. `succeeded` lists the
 * `data.n` of each successful run. `operator` is a second client, which plans the retries.
 */
function createService(fixture: Fixture) {
  const { bq, jobs, clock } = fixture;
  const operator = fixture.client().bq;
  const service = {
    ...fixture,
    operator,
    isDown: true,
    succeeded: [] as unknown[],
    plan: (options: Options) => planRetryJobs(operator, options),
    retry: async (options: Options) => (await service.plan(options)).apply(),
    state: async (id: string) => (await jobs.status(id))?.state,
    deadLetters: (queue = "default") =>
      Array.fromAsync(search(bq, bq.internals.deadLetterQueueOf(queue))),
    /** Runs the worker for `ms`, and stops it. */
    async runWorker(ms = 2_000) {
      const running = bq.run({ queues: { default: 2, photos: 2 } });
      await clock.advance(ms);
      await Promise.all([bq.stop(), running, clock.advance(100)]);
    },
    async publishAndRun(messageId: string, n: unknown = messageId, queue = "default") {
      await jobs.publish(JOB, { n }, { messageId, queue });
      await service.runWorker();
    },
    /**
     * Runs the parent `album` with the parts `good` and `bad`, and then clears `isDown`. If the
     * service was down, only `good` has succeeded.
     */
    async runAlbum() {
      const after = ["good", "bad"].map((n) => ({ message: PART, data: { n }, queue: "photos" }));
      await jobs.publish(JOB, { n: "album" }, { messageId: "album", after });
      await service.runWorker();
      service.isDown = false;
    },
  };
  jobs.handle(PART, async ({ n }) => {
    if (service.isDown && n === "bad") throw new NonRetriableError("down");
    await clock.sleep(200);
    service.succeeded.push(n);
  }).handle(JOB, ({ n }, ctx) => {
    ctx.progress(7);
    if (service.isDown) throw new NonRetriableError("down");
    service.succeeded.push(n);
    return { from: ctx.lastProgress, headers: ctx.headers };
  });
  return service;
}

function testWithService(
  title: string,
  body: (service: ReturnType<typeof createService>, fixture: Fixture) => Promise<void>,
  options: BabelQueueOptions = {},
): void {
  test(title, () => withJobs(options, (fixture) => body(createService(fixture), fixture)));
}

testWithService(
  "a retry needs no worker to set a job to waiting, and keeps its progress and headers",
  async (service) => {
    await service.jobs.publish(JOB, { n: 1 }, { messageId: "a", headers: { tenant: "ada" } });
    await service.runWorker();

    // This redrive adds a bypass header, which the retry must not pass on. The job fails again.
    await (await planRedrive(service.operator, "default.dlq", { bypass: true })).apply();
    await service.runWorker();
    service.isDown = false;
    assert.deepEqual(await service.retry({ id: "a" }), {
      done: 1,
      total: 1,
      failed: 0,
      stopped: false,
    });
    const { state, progress, error } = (await service.jobs.status("a"))!;
    assert.deepEqual({ state, progress, error, ready: (await service.bq.size()).ready }, {
      state: "waiting",
      progress: 7,
      error: undefined,
      ready: 1,
    });

    // The job is unfinished again, so `result` waits, and a publish with its id sends nothing.
    const result = service.jobs.result("a");
    await service.jobs.publish(JOB, { n: 2 }, { messageId: "a" });
    await service.runWorker(40_000);
    assert.deepEqual(await result, { from: 7, headers: { tenant: "ada" } });
    assert.deepEqual(service.succeeded, [1]);
    assert.deepEqual(await service.deadLetters(), []);
  },
);

testWithService("a retried job can be cancelled before it runs", async (service) => {
  await service.publishAndRun("a");
  await service.retry({ id: "a" });
  service.isDown = false;
  assert.equal(await service.jobs.cancel("a"), true);
  await service.runWorker();
  assert.deepEqual(service.succeeded, []);
});

testWithService(
  "a retry takes only the latest dead letter of a failed job, and leaves the others",
  async (service) => {
    // A failed job's record expires after seven days.
    await service.publishAndRun("expired");
    await service.clock.advance((7 * 24 + 1) * HOUR);
    for (const id of ["twice", "done", "waiting", "cancelled", "moved"]) {
      await service.publishAndRun(id);
    }
    await service.publishAndRun("twice", "corrected");
    await service.publishAndRun("moved", "moved", "photos");
    service.isDown = false;
    await service.publishAndRun("done");
    for (const messageId of ["waiting", "cancelled"]) {
      await service.jobs.publish(JOB, {}, { messageId, delayMs: HOUR });
    }
    await service.jobs.cancel("cancelled");

    const plan = await service.plan({ urn: "users:*", queue: "default" });
    assert.deepEqual(plan.skipped, {
      noRecord: 1,
      older: 1, // The first failure of "twice".
      done: 1,
      waiting: 1,
      cancelled: 1,
      otherJob: 1, // The record of "moved" now names another queue.
    });
    assert.match(plan.notes.join(), /dlq redrive.*dlq drop/);
    await plan.apply();

    // A job without a record can be retried only by id.
    const byId = await service.plan({ id: "expired" });
    assert.match(byId.warnings.join(), /may already have succeeded.*keepFailedMs/);
    await byId.apply();
    await service.runWorker();
    assert.deepEqual(service.succeeded, ["done", "corrected", "expired"]);
    // Of the six skipped dead letters, only "expired" is gone.
    assert.equal((await service.deadLetters()).length, 5);
  },
);

testWithService("two concurrent retries run each failed job once", async (service) => {
  await service.runAlbum();
  const plans = [
    await service.plan({ id: "album" }),
    await planRetryJobs(service.client().bq, { urn: "*" }),
  ];
  const reports = await Promise.all(plans.map((plan) => plan.apply()));
  await service.runWorker(40_000);
  assert.deepEqual(service.succeeded, ["good", "bad", "album"]);
  assert.equal(reports[0]!.done + reports[1]!.done, 2);
});

testWithService("a retry skips a job that has failed again since the plan", async (service) => {
  await service.publishAndRun("a");
  const plan = await service.plan({ id: "a" });
  await service.publishAndRun("a", "corrected");
  const { missing } = await plan.apply();
  assert.equal(missing, 1);
  assert.equal(await service.state("a"), "failed");
  assert.equal((await service.deadLetters()).length, 2);
});

testWithService(
  "a job can be retried again if its new dead letter is identical to the previous one",
  async (service) => {
    const id = await service.jobs.publish(JOB, {});
    // The clock does not advance, so every failure has the same timestamp.
    for (let round = 0; round < 3; round++) {
      await service.bq.consume({ waitMs: 0 });
      await service.retry({ id });
      const state = await service.state(id);
      assert.equal(state, "waiting", `the job is ${state} after retry ${round + 1}`);
    }
  },
);

for (
  const { what, id, warning } of [
    { what: "a job without a dead letter", id: "a", warning: /no dead letter/ },
    { what: "an unknown id", id: "b", warning: /No matching job/ },
  ]
) {
  testWithService(`the retry plan for ${what} is empty, and warns`, async (service) => {
    await service.publishAndRun("a");
    await (await planDrop(service.operator, "default.dlq")).apply();
    const { count, warnings } = await service.plan({ id });
    assert.equal(count, 0);
    assert.match(warnings.join(), warning);
  });
}

for (const options of [{ id: "album" }, { urn: "users:export" }, { queue: "default" }]) {
  testWithService(
    `a retry by ${Object.keys(options)} runs a parent after its failed part on another queue`,
    async (service) => {
      await service.runAlbum();
      await service.retry(options);
      assert.equal((await service.bq.size()).ready, 0);
      await service.runWorker();
      assert.deepEqual(service.succeeded, ["good", "bad", "album"]);
      assert.deepEqual((await service.jobs.status("album"))!.parts, {
        total: 2,
        ended: 2,
        failed: 0,
      });
    },
  );
}

testWithService(
  "a retried parent runs without its part if its timer is sent early",
  async (service) => {
    await service.runAlbum();
    await service.retry({ id: "album" });
    await (await planSendTimers(service.operator, "default", { where: "id:album" })).apply();
    await service.bq.consume({ waitMs: 0 });
    assert.deepEqual(service.succeeded, ["good", "album"]);
  },
);

testWithService(
  "a parent can be retried after another SDK has reordered its envelope's fields",
  async (service) => {
    await service.runAlbum();
    const { job, ...rest } = JSON.parse(text((await service.deadLetters())[0]!.body));
    await (await planDrop(service.operator, "default.dlq")).apply();
    await service.bq.publishRaw("default.dlq", bytes(JSON.stringify({ ...rest, job })));
    await service.retry({ id: "album" });
    await service.runWorker(5_000);
    assert.deepEqual(service.succeeded, ["good", "bad", "album"]);
  },
);

testWithService(
  "a retry skips the old part of a restarted parent as an orphan",
  async (service) => {
    await service.runAlbum();
    // The service is up again, so this call restarts the parent with new parts, which succeed.
    await service.runAlbum();
    assert.deepEqual((await service.plan({ queue: "photos" })).skipped, { orphan: 1 });
  },
);

for (
  const { what, options } of [
    { what: "separate dead-letter queues", options: {} },
    { what: "a shared dead-letter queue", options: { deadLetter: { queue: "failed" } } },
  ]
) {
  testWithService(
    `with ${what}, a retry plan covers only the allowed 'queues'`,
    async (service) => {
      await service.publishAndRun("hidden", "hidden", "photos");
      await service.runAlbum();
      const queues = ["default"];
      await assert.rejects(service.plan({ id: "album", queues }), /outside the allowed queues/);
      await assert.rejects(service.plan({ queue: "photos", queues }), { code: "invalid_option" });
      const { count, skipped } = await service.plan({ urn: "*", queues });
      assert.deepEqual({ count, skipped }, { count: 0, skipped: { partsElsewhere: 1 } });
      assert.equal((await service.plan({ id: "hidden", queues })).count, 0);

      // Without `queues`, the plan has the parent, its failed part and "hidden".
      assert.deepEqual((await service.plan({ urn: "*" })).targets, { default: 1, photos: 2 });
    },
    options,
  );
}

test("repeating a retry completes it, whichever store call the first retry failed at", async () => {
  let wasInterrupted = true;
  let allowedCalls = 0;
  // Let one more store call succeed in each round, until the first retry finishes.
  for (; wasInterrupted; allowedCalls++) {
    await withJobs({}, async (fixture) => {
      const service = createService(fixture);
      await service.runAlbum();
      const plan = await service.plan({ id: "album" });
      let remainingCalls = allowedCalls;
      fixture.fault = () => {
        const isStoreUp = remainingCalls > 0;
        remainingCalls--;
        return isStoreUp ? undefined : rejectAsStoreDown();
      };
      wasInterrupted = (await plan.apply()).error !== undefined;
      fixture.fault = undefined;
      await service.runWorker();
      await service.retry({ id: "album" });
      await service.runWorker(40_000);
      const deadLetters = [...await service.deadLetters(), ...await service.deadLetters("photos")];
      assert.deepEqual({ allowedCalls, succeeded: service.succeeded, deadLetters }, {
        allowedCalls,
        succeeded: ["good", "bad", "album"],
        deadLetters: [],
      });
    });
  }
  assert.ok(allowedCalls > 5, `the test covered only ${allowedCalls} rounds`);
});

testWithService(
  "a refused retry suggests 'bq timers run', and can be repeated if its timer is dropped",
  async (service) => {
    await service.publishAndRun("a");
    const { transport } = service.operator;
    const { publish } = transport;
    transport.publish = () => Promise.reject(new Error("the queue is full"));
    assert.match((await service.retry({ id: "a" })).error!.message, /is full.*bq timers run/);
    transport.publish = publish;
    assert.match((await service.plan({ urn: JOB })).warnings.join(), /bq timers run/);

    // Without the timer, the dead letter is the only copy, so it must be sent and not just
    // removed.
    await (await planDropTimers(service.operator, "default")).apply();
    await service.retry({ id: "a" });
    assert.equal((await service.bq.size()).ready, 1);
  },
);

testWithService("a retry with rate: 1 sends one job per second", async (service) => {
  for (const id of ["a", "b", "c"]) await service.publishAndRun(id);
  const applying = (await service.plan({ queue: "default" })).apply({ rate: 1 });
  // The jobs are sent at 0 s, 1 s and 2 s.
  await service.clock.advance(1_500);
  assert.equal((await service.bq.size()).ready, 2);
  await service.clock.advance(1_500);
  assert.equal((await applying).done, 3);
});

testWithService(
  "a redrive plan suggests 'jobs retry' only if it finds jobs that return to their own queue",
  async (service, fixture) => {
    await service.publishAndRun("a");
    const suggestsRetry = async (options = {}) =>
      /jobs retry/.test((await planRedrive(service.operator, "default.dlq", options)).notes.join());
    assert.equal(await suggestsRetry(), true);
    assert.equal(await suggestsRetry({ toQueue: "archive" }), false);

    fixture.fault = rejectAsStoreDown;
    assert.equal(await suggestsRetry(), false);
  },
);

testWithService(
  "if the companion hangs, the job lookup adds no wait to a redrive plan",
  async (service, fixture) => {
    await service.publishAndRun("a");
    fixture.fault = () => new Promise(() => {});
    fixture.calls.length = 0;
    const startedAtMs = service.clock.elapsed();
    const planning = planRedrive(service.operator, "default.dlq");
    const planDurationMs = planning.then(() => service.clock.elapsed() - startedAtMs);
    await service.clock.advance(100);
    // The lookup must start immediately, and not after another query has timed out.
    const hasStartedLookup = fixture.calls.includes("find");
    await service.clock.advance(60_000);
    assert.equal(hasStartedLookup, true);
    assert.equal((await planning).count, 1);
    // This is a budget. The plan's other queries take about 12 s to give up, and a lookup before or
    // after them would add at least the store's timeout of 5 s.
    const durationMs = await planDurationMs;
    assert.ok(durationMs <= 15_000, `the plan took ${durationMs} ms`);
  },
);

testWithService("a retry plan warns if 'queue' names a dead-letter queue", async (service) => {
  await service.publishAndRun("a");
  assert.match(
    (await service.plan({ queue: "default.dlq" })).warnings.join(),
    /Specify the work queue/,
  );
});

testWithService(
  "a retry applies 'where' to the latest dead letter of each job",
  async (service) => {
    // The job "was" matches only in its older dead letter, and "is" only in its latest.
    await service.publishAndRun("other", "bob");
    await service.publishAndRun("was", "ada");
    await service.publishAndRun("was", "bob");
    await service.publishAndRun("is", "bob");
    await service.publishAndRun("is", "ada");
    const { count, skipped, sample, apply } = await service.plan({ where: "data.n:ada" });
    await apply();
    assert.deepEqual({ count, skipped }, { count: 1, skipped: { older: 1 } });
    assert.deepEqual(sample.map(({ id }) => id), ["is"]);
    assert.equal(await service.state("is"), "waiting");
  },
);

testWithService(
  "a retry includes a parent's failed part, even if only the parent matches 'where'",
  async (service) => {
    await service.runAlbum();
    await service.retry({ where: "data.n:album" });
    await service.runWorker();
    assert.deepEqual(service.succeeded, ["good", "bad", "album"]);
  },
);

testWithService(
  "'max' does not count skipped dead letters, and counts a parent with its parts as one",
  async (service) => {
    // A failed job's record expires after seven days.
    await service.publishAndRun("expired");
    await service.clock.advance((7 * 24 + 1) * HOUR);
    await service.publishAndRun("first");
    await service.runAlbum();
    service.isDown = true;
    await service.publishAndRun("last");
    const targetsWithMax = async (max: number) => (await service.plan({ urn: "*", max })).targets;
    assert.deepEqual(await targetsWithMax(1), { default: 1 });
    assert.deepEqual(await targetsWithMax(2), { default: 2, photos: 1 });
    assert.deepEqual(await targetsWithMax(3), { default: 3, photos: 1 });
  },
);

const INVALID_OPTIONS: { what: string; options: Options }[] = [
  { what: "empty options", options: {} },
  { what: "'id' with 'where'", options: { id: "a", where: "data.n:a" } },
  { what: "'id' with 'max'", options: { id: "a", max: 1 } },
  { what: "a blank 'where' on its own", options: { where: " " } },
  { what: "'max' on its own", options: { max: 1 } },
  { what: "a 'max' of zero", options: { urn: "*", max: 0 } },
];

for (const { what, options } of INVALID_OPTIONS) {
  testWithService(`planRetryJobs() rejects ${what}`, async (service) => {
    await assert.rejects(service.plan(options), { code: "invalid_option" });
  });
}

for (
  const { how, hasRemove } of [
    { how: "in place", hasRemove: true },
    { how: "by receiving it", hasRemove: false },
  ]
) {
  testWithService(
    `a retry that is aborted while it sends a job still removes the dead letter ${how}`,
    async (service) => {
      for (const id of ["a", "b"]) await service.publishAndRun(id);
      const { transport } = service.operator;
      if (!hasRemove) Object.assign(transport, { remove: undefined });
      const plan = await service.plan({ queue: "default" });
      const stop = new AbortController();
      const publish = transport.publish.bind(transport);
      transport.publish = (...args) => {
        stop.abort();
        return publish(...args);
      };
      const report = await plan.apply({ signal: stop.signal, rate: 1 });
      assert.deepEqual(report, { done: 1, total: 2, failed: 0, stopped: true });
      assert.deepEqual((await service.deadLetters()).map(({ id }) => id), ["b"]);
      assert.equal((await service.bq.size()).ready, 1);
    },
  );
}

testWithService(
  "a retry skips a parent if its part's dead letter was dropped since the plan",
  async (service) => {
    await service.runAlbum();
    const plan = await service.plan({ id: "album" });
    await (await planDrop(service.operator, "photos.dlq")).apply();
    const { done } = await plan.apply();
    assert.equal(done, 0);
    assert.equal(await service.state("album"), "failed");
    assert.equal((await service.deadLetters()).length, 1);
  },
);

testWithService(
  "a retry skips a dead letter from before the last cancel, which a worker would drop",
  async (service) => {
    await service.publishAndRun("a", "before");
    await service.jobs.publish(JOB, {}, { messageId: "a" });
    await service.jobs.cancel("a");
    await service.runWorker();
    await service.publishAndRun("a", "after");
    await (await planDrop(service.operator, "default.dlq", { where: "data.n:after" })).apply();
    const { count, skipped } = await service.plan({ id: "a" });
    assert.deepEqual({ count, skipped, state: await service.state("a") }, {
      count: 0,
      skipped: { cancelled: 1 },
      state: "failed",
    });
  },
);

testWithService(
  "a retry plan warns if 'where' selects a part without its failed parent",
  async (service) => {
    await service.runAlbum();
    const warningsOf = async (where: string) => (await service.plan({ where })).warnings.join();
    assert.match(
      await warningsOf("data.n:bad"),
      /omits 1 of their failed parent jobs, such as 'album'/,
    );
    assert.doesNotMatch(await warningsOf("data.n:bad,album"), /failed parent jobs/);
  },
);
