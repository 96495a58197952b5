/**
 * The rules of `planRetryJobs`.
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

/** A service whose handlers fail while it `isDown`, and an operator with a client of their own. */
function serviceOf(fixture: Fixture) {
  const { bq, jobs, clock } = fixture;
  const tool = fixture.client().bq;
  const service = {
    ...fixture,
    tool,
    isDown: true,
    ran: [] as unknown[],
    plan: (options: Options) => planRetryJobs(tool, options),
    retry: async (options: Options) => (await service.plan(options)).apply(),
    state: async (id: string) => (await jobs.status(id))?.state,
    letters: (queue = "default") =>
      Array.fromAsync(search(bq, bq.internals.deadLetterQueueOf(queue))),
    async work(ms = 2_000) {
      const running = bq.run({ queues: { default: 2, photos: 2 } });
      await clock.advance(ms);
      await Promise.all([bq.stop(), running, clock.advance(100)]);
    },
    async runOnce(messageId: string, n: unknown = messageId, queue = "default") {
      await jobs.publish(JOB, { n }, { messageId, queue });
      await service.work();
    },
    async failAlbum() {
      const after = ["good", "bad"].map((n) => ({ message: PART, data: { n }, queue: "photos" }));
      await jobs.publish(JOB, { n: "album" }, { messageId: "album", after });
      await service.work();
      service.isDown = false;
    },
  };
  jobs.handle(PART, async ({ n }) => {
    if (service.isDown && n === "bad") throw new NonRetriableError("down");
    await clock.sleep(200);
    service.ran.push(n);
  }).handle(JOB, ({ n }, ctx) => {
    ctx.progress(7);
    if (service.isDown) throw new NonRetriableError("down");
    service.ran.push(n);
    return { from: ctx.lastProgress, headers: ctx.headers };
  });
  return service;
}

function on(
  behaviour: string,
  body: (service: ReturnType<typeof serviceOf>, fixture: Fixture) => Promise<void>,
  options: BabelQueueOptions = {},
): void {
  test(`planRetryJobs() ${behaviour}`, () =>
    withJobs(options, (fixture) => body(serviceOf(fixture), fixture)));
}

on("makes a job wait at once, with its progress and headers, and needs no worker", async (s) => {
  await s.jobs.publish(JOB, { n: 1 }, { messageId: "a", headers: { tenant: "ada" } });
  await s.work();
  await (await planRedrive(s.tool, "default.dlq", { bypass: true })).apply();
  await s.work();
  s.isDown = false;
  assert.deepEqual(await s.retry({ id: "a" }), { done: 1, total: 1, failed: 0, stopped: false });
  const { state, progress, error } = (await s.jobs.status("a"))!;
  assert.deepEqual({ state, progress, error, ready: (await s.bq.size()).ready }, {
    state: "waiting",
    progress: 7,
    error: undefined,
    ready: 1,
  });
  const result = s.jobs.result("a");
  await s.jobs.publish(JOB, { n: 2 }, { messageId: "a" });
  await s.work(40_000);
  assert.deepEqual({ result: await result, ran: s.ran, letters: await s.letters() }, {
    result: { from: 7, headers: { tenant: "ada" } },
    ran: [1],
    letters: [],
  });
});

on("leaves a job that can be cancelled", async (s) => {
  await s.runOnce("a");
  await s.retry({ id: "a" });
  s.isDown = false;
  assert.equal(await s.jobs.cancel("a"), true);
  await s.work();
  assert.deepEqual(s.ran, []);
});

on("runs only the latest letter of a failed job, and removes no other", async (s) => {
  await s.runOnce("expired");
  await s.clock.advance(2 * HOUR);
  for (const id of ["twice", "done", "waiting", "cancelled", "moved"]) await s.runOnce(id);
  await s.runOnce("twice", "corrected");
  await s.runOnce("moved", "moved", "photos");
  s.isDown = false;
  await s.runOnce("done");
  for (const messageId of ["waiting", "cancelled"]) {
    await s.jobs.publish(JOB, {}, { messageId, delayMs: HOUR });
  }
  await s.jobs.cancel("cancelled");

  const plan = await s.plan({ urn: "users:*", queue: "default" });
  assert.deepEqual(plan.skipped, {
    noRecord: 1,
    older: 1,
    done: 1,
    waiting: 1,
    cancelled: 1,
    otherJob: 1,
  });
  assert.match(plan.notes.join(), /dlq redrive.*dlq drop/);
  await plan.apply();
  const byId = await s.plan({ id: "expired" });
  assert.match(byId.warnings.join(), /may already have succeeded.*keepFailedMs/);
  await byId.apply();
  await s.work();
  assert.deepEqual({ ran: s.ran, left: (await s.letters()).length }, {
    ran: ["done", "corrected", "expired"],
    left: 5,
  });
});

on("lets one of two operators win", async (s) => {
  await s.failAlbum();
  const plans = [await s.plan({ id: "album" }), await planRetryJobs(s.client().bq, { urn: "*" })];
  const reports = await Promise.all(plans.map((plan) => plan.apply()));
  await s.work(40_000);
  assert.deepEqual({ ran: s.ran, done: reports[0]!.done + reports[1]!.done }, {
    ran: ["good", "bad", "album"],
    done: 2,
  });
});

on("needs the very failure that it has seen", async (s) => {
  await s.runOnce("a");
  const plan = await s.plan({ id: "a" });
  await s.runOnce("a", "corrected");
  const { missing } = await plan.apply();
  assert.deepEqual({ missing, state: await s.state("a"), left: (await s.letters()).length }, {
    missing: 1,
    state: "failed",
    left: 2,
  });
});

on("retries again a job whose second dead letter has the bytes of its first", async (s) => {
  const id = await s.jobs.publish(JOB, {});
  for (let n = 0; n < 3; n++) {
    await s.bq.consume({ waitMs: 0 });
    await s.retry({ id });
    assert.equal(await s.state(id), "waiting");
  }
});

on("warns of a job without a dead letter, and of an unknown id", async (s) => {
  await s.runOnce("a");
  await (await planDrop(s.tool, "default.dlq")).apply();
  for (const [id, warning] of [["a", /no dead letter/], ["b", /No matching job/]] as const) {
    const { count, warnings } = await s.plan({ id });
    assert.equal(count, 0);
    assert.match(warnings.join(), warning);
  }
  await assert.rejects(s.plan({}), { code: "invalid_option" });
});

for (const options of [{ id: "album" }, { urn: "users:export" }, { queue: "default" }]) {
  on(
    `by ${Object.keys(options)} runs a parent after its failed part on another queue`,
    async (s) => {
      await s.failAlbum();
      await s.retry(options);
      assert.equal((await s.bq.size()).ready, 0);
      await s.work();
      assert.deepEqual({ ran: s.ran, parts: (await s.jobs.status("album"))!.parts }, {
        ran: ["good", "bad", "album"],
        parts: { total: 2, ended: 2, failed: 0 },
      });
    },
  );
}

on("leaves a parent that runs when it is sent now", async (s) => {
  await s.failAlbum();
  await s.retry({ id: "album" });
  await (await planSendTimers(s.tool, "default")).apply();
  await s.bq.consume({ waitMs: 0 });
  assert.deepEqual(s.ran, ["good", "album"]);
});

on("keeps whole a parent whose fields another SDK has reordered", async (s) => {
  await s.failAlbum();
  const { job, ...rest } = JSON.parse(text((await s.letters())[0]!.body));
  await (await planDrop(s.tool, "default.dlq")).apply();
  await s.bq.publishRaw("default.dlq", bytes(JSON.stringify({ ...rest, job })));
  await s.retry({ id: "album" });
  await s.work(5_000);
  assert.deepEqual(s.ran, ["good", "bad", "album"]);
});

on("leaves the parts of a parent that has started anew", async (s) => {
  await s.failAlbum();
  await s.failAlbum();
  assert.deepEqual((await s.plan({ queue: "photos" })).skipped, { orphan: 1 });
});

for (const options of [{}, { deadLetterQueue: "failed" }]) {
  on(`changes only the allowed queues, with ${JSON.stringify(options)}`, async (s) => {
    await s.runOnce("hidden", "hidden", "photos");
    await s.failAlbum();
    const queues = ["default"];
    await assert.rejects(s.plan({ id: "album", queues }), /outside the allowed queues/);
    await assert.rejects(s.plan({ queue: "photos", queues }), { code: "invalid_option" });
    const { count, skipped } = await s.plan({ urn: "*", queues });
    assert.deepEqual({ count, skipped }, { count: 0, skipped: { partsElsewhere: 1 } });
    assert.equal((await s.plan({ id: "hidden", queues })).count, 0);
    assert.deepEqual((await s.plan({ urn: "*" })).targets, { default: 1, photos: 2 });
  }, options);
}

test("planRetryJobs() is finished by a repeat, after whichever call the store was lost", async () => {
  let wasCut = true;
  let calls = 0;
  for (; wasCut; calls++) {
    await withJobs({}, async (fixture) => {
      const s = serviceOf(fixture);
      await s.failAlbum();
      const plan = await s.plan({ id: "album" });
      let left = calls;
      fixture.fault = () => left-- > 0 ? undefined : rejectAsStoreDown();
      wasCut = (await plan.apply()).error !== undefined;
      fixture.fault = undefined;
      await s.work();
      await s.retry({ id: "album" });
      await s.work(40_000);
      const letters = [...await s.letters(), ...await s.letters("photos")];
      assert.deepEqual({ calls, ran: s.ran, letters }, {
        calls,
        ran: ["good", "bad", "album"],
        letters: [],
      });
    });
  }
  assert.ok(calls > 5);
});

on("names what sends a refused message, and removes no letter whose timer is gone", async (s) => {
  await s.runOnce("a");
  const { transport } = s.tool;
  const { publish } = transport;
  transport.publish = () => Promise.reject(new Error("the queue is full"));
  assert.match((await s.retry({ id: "a" })).error!.message, /is full.*bq timers run/);
  transport.publish = publish;
  assert.match((await s.plan({ urn: JOB })).warnings.join(), /bq timers run/);

  await (await planDropTimers(s.tool, "default")).apply();
  await s.retry({ id: "a" });
  assert.equal((await s.bq.size()).ready, 1);
});

on("keeps its rate", async (s) => {
  for (const id of ["a", "b", "c"]) await s.runOnce(id);
  const applying = (await s.plan({ queue: "default" })).apply({ rate: 1 });
  await s.clock.advance(1_500);
  assert.equal((await s.bq.size()).ready, 2);
  await s.clock.advance(1_500);
  assert.equal((await applying).done, 3);
});

on("is named by the plan of a redrive, where that sends jobs home", async (s, fixture) => {
  await s.runOnce("a");
  const names = async (options = {}) =>
    /jobs retry/.test((await planRedrive(s.tool, "default.dlq", options)).notes.join());
  const [home, elsewhere] = [await names(), await names({ toQueue: "archive" })];
  fixture.fault = rejectAsStoreDown;
  assert.deepEqual({ home, elsewhere, unread: await names() }, {
    home: true,
    elsewhere: false,
    unread: false,
  });
});

on("adds no wait to the plan of a redrive while the companion hangs", async (s, fixture) => {
  await s.runOnce("a");
  fixture.fault = () => new Promise(() => {});
  fixture.calls.length = 0;
  const planning = planRedrive(s.tool, "default.dlq");
  await s.clock.advance(100);
  const asksAtOnce = fixture.calls.includes("find");
  await s.clock.advance(60_000);
  assert.deepEqual({ asksAtOnce, count: (await planning).count }, { asksAtOnce: true, count: 1 });
});

on("warns when it is given a dead-letter queue", async (s) => {
  await s.runOnce("a");
  assert.match((await s.plan({ queue: "default.dlq" })).warnings.join(), /Specify the work queue/);
});

on("tests a filter on the latest letter of each job", async (s) => {
  await s.runOnce("other", "bob");
  await s.runOnce("was", "ada");
  await s.runOnce("was", "bob");
  await s.runOnce("is", "bob");
  await s.runOnce("is", "ada");
  const { count, skipped, sample, apply } = await s.plan({ where: "data.n:ada" });
  await apply();
  assert.deepEqual({
    count,
    skipped,
    sample: sample.map(({ id }) => id),
    state: await s.state("is"),
  }, {
    count: 1,
    skipped: { older: 1 },
    sample: ["is"],
    state: "waiting",
  });
});

on("brings the parts of a parent that matches, although they do not", async (s) => {
  await s.failAlbum();
  await s.retry({ where: "data.n:album" });
  await s.work();
  assert.deepEqual(s.ran, ["good", "bad", "album"]);
});

on("counts max after the skips, and a parent with its parts as one", async (s) => {
  await s.runOnce("expired");
  await s.clock.advance(2 * HOUR);
  await s.runOnce("first");
  await s.failAlbum();
  s.isDown = true;
  await s.runOnce("last");
  const targetsOf = async (max: number) => (await s.plan({ urn: "*", max })).targets;
  assert.deepEqual(
    { one: await targetsOf(1), two: await targetsOf(2), three: await targetsOf(3) },
    {
      one: { default: 1 },
      two: { default: 2, photos: 1 },
      three: { default: 3, photos: 1 },
    },
  );
});

on("refuses a filter or max with an id, and options that select nothing", async (s) => {
  const wrong = [{ id: "a", where: "data.n:a" }, { id: "a", max: 1 }, { where: " " }, { max: 1 }, {
    urn: "*",
    max: 0,
  }];
  for (const options of wrong) await assert.rejects(s.plan(options), { code: "invalid_option" });
});

for (const inPlace of [true, false]) {
  on(
    `removes the letter of a job that it sends at a stop, ${inPlace ? "in place" : "by receiving"}`,
    async (s) => {
      for (const id of ["a", "b"]) await s.runOnce(id);
      const { transport } = s.tool;
      if (!inPlace) Object.assign(transport, { remove: undefined });
      const plan = await s.plan({ queue: "default" });
      const stop = new AbortController();
      const publish = transport.publish.bind(transport);
      transport.publish = (...args) => {
        stop.abort();
        return publish(...args);
      };
      const report = await plan.apply({ signal: stop.signal, rate: 1 });
      const left = (await s.letters()).map(({ id }) => id);
      assert.deepEqual({ report, left, sent: (await s.bq.size()).ready }, {
        report: { done: 1, total: 2, failed: 0, stopped: true },
        left: ["b"],
        sent: 1,
      });
    },
  );
}

on("leaves a parent whose part has lost its letter since the plan", async (s) => {
  await s.failAlbum();
  const plan = await s.plan({ id: "album" });
  await (await planDrop(s.tool, "photos.dlq")).apply();
  const { done } = await plan.apply();
  assert.deepEqual({ done, state: await s.state("album"), left: (await s.letters()).length }, {
    done: 0,
    state: "failed",
    left: 1,
  });
});

on("skips a letter from before the last cancel, which a worker would drop", async (s) => {
  await s.runOnce("a", "before");
  await s.jobs.publish(JOB, {}, { messageId: "a" });
  await s.jobs.cancel("a");
  await s.work();
  await s.runOnce("a", "after");
  await (await planDrop(s.tool, "default.dlq", { where: "data.n:after" })).apply();
  const { count, skipped } = await s.plan({ id: "a" });
  assert.deepEqual({ count, skipped, state: await s.state("a") }, {
    count: 0,
    skipped: { cancelled: 1 },
    state: "failed",
  });
});

on("warns when a filter takes a part without its failed parent", async (s) => {
  await s.failAlbum();
  const warningsOf = async (where: string) => (await s.plan({ where })).warnings.join();
  assert.match(
    await warningsOf("data.n:bad"),
    /omits 1 of their failed parent jobs, such as 'album'/,
  );
  assert.doesNotMatch(await warningsOf("error~down"), /failed parent jobs/);
});
