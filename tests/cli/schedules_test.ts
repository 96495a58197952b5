/**
 * Tests how an operator lists, runs and removes schedules, with `cli/commands/schedules.ts` and in
 * the inspector.
 *
 * A _tick_ is a message that a schedule publishes. The next tick waits as a timer in the companion.
 * A schedule is _late_ if that tick is overdue and no process has stored the following one. Exit
 * code 2 is a usage error.
 *
 * @module
 * @level short
 */

import { memory, monitor } from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { diagnose, planPause, planRunSchedule, statuses } from "@bq/core/operations";
import { mapProvider } from "@bq/core/schema";
import { fakeClock } from "@bq/core/testing";
import assert from "node:assert/strict";
import { linkOf } from "../../features/companion/admin.ts";
import { dropTimers, timerPages } from "../../features/companion/timer_changes.ts";
import { assertExitCode, valuesIn } from "./command.ts";
import { type Crew, crewTest, DAY_MS } from "./crew.ts";
import { linkTo, visibleText, Visit } from "./inspector/site.ts";
import { ORDER } from "./shop.ts";

const DISTANT_RULE = { nextRun: () => new Date("2100-01-01"), getPattern: () => "0 0 1 1 *" };
const textOf = (bytes: Uint8Array): string => new TextDecoder().decode(bytes);
const listSchedules = async (crew: Crew) =>
  valuesIn(assertExitCode(await crew.bq("schedules list --json")));

/** Removes the stored ticks, as if they had been released and no instance had stored the next. */
async function loseTicks(crew: Crew): Promise<void> {
  const link = await linkOf(crew.client());
  for await (const ticks of timerPages(link, "orders", ({ isTick }) => isTick)) {
    await dropTimers(link, ticks.map(({ record }) => record));
  }
}

async function messagesInState(crew: Crew, wanted: string) {
  const all = await Array.fromAsync(crew.client().peek("orders"));
  return all.filter(({ state }) => state === wanted)
    .map(({ body, headers }) => ({ ...JSON.parse(textOf(body)), headers }));
}

crewTest("a schedule is late only once its tick is overdue by 60 s", async (crew) => {
  const declaredAtMs = Date.UTC(2030, 0, 1);
  const script = crew.client("script", { clock: fakeClock(declaredAtMs) });
  const dueAtMs = declaredAtMs + 1_000;
  await script.schedule("sync", { nextRun: () => new Date(dueAtMs) }, ORDER, {});
  await script.close();
  const isLateAfter = async (overdueMs: number): Promise<boolean> => {
    const bq = crew.client("operator", { clock: fakeClock(dueAtMs + overdueMs) });
    const { status, further } = (await statuses(bq))[0]!;
    return [status, ...further].some(({ condition }) => condition === "scheduleLate");
  };
  assert.deepEqual([await isLateAfter(59_000), await isLateAfter(61_000)], [false, true]);
});

crewTest("a late schedule is reported by statuses(), diagnose() and the metrics", async (crew) => {
  // A script declared the schedule 3.5 days ago and exited, and its stored tick is gone.
  const script = crew.client("script", { clock: fakeClock(Date.now() - 3.5 * DAY_MS) });
  await script.schedule("sync", { everyMs: 1_000 }, ORDER, {});
  await script.close();
  await loseTicks(crew);
  const bq = crew.client();
  const { state, condition, label, reason } = (await statuses(bq))[0]!.status;
  assert.deepEqual({ state, condition, label }, {
    state: "idle",
    condition: "scheduleLate",
    label: "schedule late",
  });
  assert.match(reason, /'sync' is 3 days late/);
  assert.equal(
    (await diagnose(bq)).find(({ check }) => check === "scheduleLate")?.level,
    "warning",
  );
  assert.match(
    assertExitCode(await crew.bq("schedules run sync -y"), 2).stderr,
    /its next run is not stored/,
  );

  const worker = await crew.worker("one");
  const scrapeLateSeconds = async (): Promise<number> => {
    const scrape = await monitor(worker)(new Request("http://localhost/metrics"));
    return Number(/^bq_schedule_late_seconds{queue="orders"} (.+)/m.exec(await scrape.text())![1]);
  };
  const lateSeconds = await scrapeLateSeconds();
  assert.ok(lateSeconds > 3 * 86_400, `the schedule is ${lateSeconds} s late`);

  // A pause takes precedence, and the late schedule becomes a further status.
  await (await planPause(bq, "orders")).apply({ waitMs: 0 });
  const { status, further } = (await statuses(bq))[0]!;
  assert.equal(status.label, "paused");
  assert.equal(further[0]?.condition, "scheduleLate");

  // Removing the schedule clears the status and the metric.
  assertExitCode(await crew.bq("schedules remove sync -y"));
  assert.deepEqual((await statuses(bq))[0]!.further, []);
  assert.equal(await scrapeLateSeconds(), 0);
});

crewTest("statuses() reads 200 schedules once, and caches them for 6 s", async (crew) => {
  const script = crew.client();
  const clock = fakeClock(Date.now());
  for (let n = 0; n < 200; n++) await script.schedule(`job ${n}`, DISTANT_RULE, ORDER, {});
  await script.close();
  const bq = crew.client("tool", { clock });
  const list = crew.store.list.bind(crew.store);
  let reads = 0;
  crew.store.list = (...args) => {
    reads++;
    return list(...args);
  };

  // The cache lasts 3 s for each 100 schedules.
  const steps = [
    { waitMs: 0, totalReads: 1 },
    { waitMs: 5_000, totalReads: 1 },
    { waitMs: 1_000, totalReads: 2 },
  ];
  for (const { waitMs, totalReads } of steps) {
    await clock.advance(waitMs);
    await statuses(bq, { queues: ["orders", "mail"] });
    assert.equal(reads, totalReads, `${reads} reads after another ${waitMs} ms`);
  }
});

for (const line of ["schedules run nightly", "timers now orders"]) {
  crewTest(`'${line}' sends an extra tick, and keeps the scheduled tick`, async (crew) => {
    const bq = crew.client();
    const schemas = mapProvider({
      [ORDER]: {
        type: "object",
        properties: { email: { type: "string", "x-gdpr-sensitive": true } },
      },
    });
    bq.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32).fill(7)) }));
    const seen: unknown[] = [];
    bq.handle(ORDER, ({ email }, { schedule }) => void seen.push({ email, name: schedule?.name }));
    const headers = { tenant: "7", traceparent: `00-${"1".repeat(32)}-${"2".repeat(16)}-01` };
    await bq.schedule("nightly", DISTANT_RULE, ORDER, { email: "a@example.com" }, {
      overlap: "skip",
      headers,
    });
    const [tick] = await messagesInState(crew, "delayed");
    const startMs = Date.now();

    assertExitCode(await crew.bq(`${line} -y`));
    const [extra] = await messagesInState(crew, "ready");
    assert.notEqual(extra.meta.id, tick.meta.id);
    assert.notEqual(extra.trace_id, tick.trace_id);
    const createdAtMs = extra.meta.created_at;
    assert.ok(
      createdAtMs >= startMs && createdAtMs <= Date.now(),
      `the extra tick was created ${createdAtMs - startMs} ms after the command started`,
    );
    assert.deepEqual(extra.data, tick.data);
    // The extra tick starts a new trace, so it has no `traceparent`.
    assert.deepEqual({ ...extra.headers }, { tenant: "7" });
    // If a run is in progress, the extra tick waits instead of being skipped.
    assert.equal(extra.meta.bq_overlap, "wait");

    // The handler receives the decrypted data and the schedule's name.
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(seen, [{ email: "a@example.com", name: "nightly" }]);
    assert.deepEqual(await messagesInState(crew, "delayed"), [tick]);
  });
}

crewTest(
  "schedules run sets bq_schedule even if the stored tick, as in 0.5.0, does not have it",
  async (crew) => {
    await crew.client().schedule("nightly", DISTANT_RULE, ORDER, {});
    for (const queue of await crew.store.queues()) {
      for (const timer of await crew.store.list(queue, { max: 1 })) {
        const text = textOf(timer.data).replace(/,"bq_(schedule|tick)":"[^"]*"/g, "");
        await crew.store.put([{ ...timer, data: new TextEncoder().encode(text) }]);
      }
    }
    assert.equal((await messagesInState(crew, "delayed"))[0].meta.bq_schedule, undefined);
    assertExitCode(await crew.bq("schedules run nightly -y"));
    assert.equal((await messagesInState(crew, "ready"))[0].meta.bq_schedule, "nightly");
  },
);

crewTest("planRunSchedule() sends a tick that has left the store since planning", async (crew) => {
  const bq = crew.client();
  await bq.schedule("nightly", DISTANT_RULE, ORDER, {});
  const plan = await planRunSchedule(bq, "nightly");
  await loseTicks(crew);
  await plan.apply();
  assert.equal((await messagesInState(crew, "ready")).length, 1);
});

crewTest(
  "schedules list shows a schedule's rule and times until a confirmed remove",
  async (crew) => {
    const clock = fakeClock(DAY_MS);
    await crew.client("app", { clock }).schedule("sync", { everyMs: 60_000 }, ORDER, {});
    await clock.advance(61_000);

    // Nothing is removed in a pipe without --yes, in a dry run, or if the operator answers no.
    assertExitCode(await crew.bq("schedules remove sync"), 2);
    assertExitCode(await crew.bq("schedules remove sync --dry-run"));
    await crew.bq("schedules remove sync", { columns: 80, stdin: "n\n" });
    assert.deepEqual(await listSchedules(crew), [{
      name: "sync",
      queue: "orders",
      urn: ORDER,
      rule: "every 60 s",
      lastAtMs: DAY_MS + 60_000,
      nextAtMs: DAY_MS + 120_000,
    }]);
    assert.match(
      assertExitCode(await crew.bq("schedules list orders")).stdout,
      /sync .* ago +every minute/,
    );

    assertExitCode(await crew.bq("schedules remove sync -y"));
    assert.deepEqual(await listSchedules(crew), []);
    for (const verb of ["run", "remove"]) {
      assert.match(
        assertExitCode(await crew.bq(`schedules ${verb} sync -y`), 2).stderr,
        /no such schedule/,
      );
    }
  },
);

crewTest(
  "the inspector runs and removes a schedule only with write access to its queue",
  async (crew) => {
    const open = (options = {}): Visit =>
      new Visit(options, memory(), { companion: crew.companion("page") });
    const visit = open();
    const readOnly = open({ write: false });
    const mailOnly = open({ queues: ["mail"] });
    try {
      await visit.bq.schedule("nightly", DISTANT_RULE, ORDER, {});
      for (const path of ["/unschedule?schedule=nightly", "/plan?queue=mail&schedule=nightly"]) {
        const forbidden = await readOnly.post(path, { action: "now" });
        assert.equal(forbidden.status, 403, `${path} returned ${forbidden.status}`);
        const hidden = await mailOnly.post(path, { action: "now" });
        assert.equal(hidden.status, 404, `${path} returned ${hidden.status}`);
      }
      assert.doesNotMatch(visibleText(await readOnly.get("/")), /Remove/);

      // With write access, run the schedule once and then remove it.
      const overview = await visit.get("/");
      assert.match(visibleText(overview), /nightly .* 0 0 1 1 \*/);
      const plan = await visit.post(linkTo("plan", overview), { action: "now" });
      assert.match(await visit.apply(plan), /1 of 1 sent/);
      const confirmation = await visit.get(linkTo("unschedule", overview));
      await visit.post(linkTo("unschedule", confirmation));
      const { ready, timers } = await visit.bq.size();
      assert.deepEqual({ ready, timers }, { ready: 1, timers: 0 });
      assert.deepEqual(await listSchedules(crew), []);
    } finally {
      await Promise.all([visit, readOnly, mailOnly].map(({ bq }) => bq.close()));
    }
  },
);
