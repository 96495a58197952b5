/**
 * Tests how an operator sees, runs and removes schedules.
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
import { assertExitCode, valuesIn } from "./command.ts";
import { type Crew, crewTest, DAY_MS } from "./crew.ts";
import { linkTo, visibleText, Visit } from "./inspector/site.ts";
import { ORDER } from "./shop.ts";

const RULE = { nextRun: () => new Date("2100-01-01"), getPattern: () => "0 0 1 1 *" };
const textOf = (bytes: Uint8Array): string => new TextDecoder().decode(bytes);
const listed = async (crew: Crew) =>
  valuesIn(assertExitCode(await crew.bq("schedules list --json")));

async function messagesOf(crew: Crew, wanted: string) {
  const all = await Array.fromAsync(crew.client().peek("orders"));
  return all.filter(({ state }) => state === wanted)
    .map(({ body, headers }) => ({ ...JSON.parse(textOf(body)), headers }));
}

crewTest("a schedule that nobody declares shows in status, doctor and metrics", async (crew) => {
  const script = crew.client("script", { clock: fakeClock(Date.now() - 3.5 * DAY_MS) });
  await script.schedule("sync", { everyMs: 1_000 }, ORDER, {});
  await script.close();
  assertExitCode(await crew.bq("timers drop orders -y"));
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
  const metric = async (): Promise<number> => {
    const scrape = await monitor(worker)(new Request("http://localhost/metrics"));
    return Number(/^bq_schedule_late_seconds{queue="orders"} (.+)/m.exec(await scrape.text())![1]);
  };
  assert.ok(await metric() > 3 * 86_400);
  await (await planPause(bq, "orders")).apply({ waitMs: 0 });
  const { status, further } = (await statuses(bq))[0]!;
  assert.deepEqual({ first: status.label, next: further[0]?.condition }, {
    first: "paused",
    next: "scheduleLate",
  });
  assertExitCode(await crew.bq("schedules remove sync -y"));
  assert.deepEqual((await statuses(bq))[0]!.further, []);
  assert.equal(await metric(), 0);
});

crewTest("the statuses of many schedules share one reading, until it is old", async (crew) => {
  const [script, clock] = [crew.client(), fakeClock(Date.now())];
  for (let n = 0; n < 200; n++) await script.schedule(`job ${n}`, RULE, ORDER, {});
  await script.close();
  const [bq, list] = [crew.client("tool", { clock }), crew.store.list.bind(crew.store)];
  let reads = 0;
  crew.store.list = (...args) => (reads++, list(...args));
  for (
    const { waitMs, wanted } of [{ waitMs: 0, wanted: 1 }, { waitMs: 5_000, wanted: 1 }, {
      waitMs: 1_000,
      wanted: 2,
    }]
  ) {
    await clock.advance(waitMs);
    await statuses(bq, { queues: ["orders", "mail"] });
    assert.equal(reads, wanted);
  }
});

for (const line of ["schedules run nightly", "timers now orders"]) {
  crewTest(`'${line}' sends an extra tick, and the next one stays`, async (crew) => {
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
    await bq.schedule("nightly", RULE, ORDER, { email: "a@example.com" }, {
      overlap: "skip",
      headers,
    });
    const [[tick], startMs] = [await messagesOf(crew, "delayed"), Date.now()];
    assertExitCode(await crew.bq(`${line} -y`));
    const [extra] = await messagesOf(crew, "ready");
    assert.notEqual(extra.meta.id, tick.meta.id);
    assert.notEqual(extra.trace_id, tick.trace_id);
    assert.ok(extra.meta.created_at >= startMs && extra.meta.created_at <= Date.now());
    assert.deepEqual(
      { data: extra.data, headers: { ...extra.headers }, overlap: extra.meta.bq_overlap },
      { data: tick.data, headers: { tenant: "7" }, overlap: "wait" },
    );
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(seen, [{ email: "a@example.com", name: "nightly" }]);
    assert.deepEqual(await messagesOf(crew, "delayed"), [tick]);
  });
}

crewTest(
  "the copy of a tick without marks, as 0.5.0 stores it, names its schedule",
  async (crew) => {
    await crew.client().schedule("nightly", RULE, ORDER, {});
    for (const queue of await crew.store.queues()) {
      for (const timer of await crew.store.list(queue, { max: 1 })) {
        const text = textOf(timer.data).replace(/,"bq_(schedule|tick)":"[^"]*"/g, "");
        await crew.store.put([{ ...timer, data: new TextEncoder().encode(text) }]);
      }
    }
    assert.equal((await messagesOf(crew, "delayed"))[0].meta.bq_schedule, undefined);
    assertExitCode(await crew.bq("schedules run nightly -y"));
    assert.equal((await messagesOf(crew, "ready"))[0].meta.bq_schedule, "nightly");
  },
);

crewTest("a run is sent even when the tick has left since its plan", async (crew) => {
  const bq = crew.client();
  await bq.schedule("nightly", RULE, ORDER, {});
  const plan = await planRunSchedule(bq, "nightly");
  assertExitCode(await crew.bq("timers drop orders -y"));
  await plan.apply();
  assert.equal((await messagesOf(crew, "ready")).length, 1);
});

crewTest("schedules list shows the rule and the ticks, and remove asks", async (crew) => {
  const clock = fakeClock(DAY_MS);
  await crew.client("app", { clock }).schedule("sync", { everyMs: 60_000 }, ORDER, {});
  await clock.advance(61_000);
  assertExitCode(await crew.bq("schedules remove sync"), 2);
  assertExitCode(await crew.bq("schedules remove sync --dry-run"));
  await crew.bq("schedules remove sync", { columns: 80, stdin: "n\n" });
  assert.deepEqual(await listed(crew), [{
    name: "sync",
    queue: "orders",
    urn: ORDER,
    rule: "every 60 s",
    lastAtMs: DAY_MS + 60_000,
    nextAtMs: DAY_MS + 120_000,
  }]);
  assert.match(
    assertExitCode(await crew.bq("schedules list orders")).stdout,
    /sync .* ago +every 60 s/,
  );
  assertExitCode(await crew.bq("schedules remove sync -y"));
  assert.deepEqual(await listed(crew), []);
  for (const verb of ["run", "remove"]) {
    assert.match(
      assertExitCode(await crew.bq(`schedules ${verb} sync -y`), 2).stderr,
      /no such schedule/,
    );
  }
});

crewTest("the page runs and removes a schedule, where it may", async (crew) => {
  const open = (options = {}): Visit =>
    new Visit(options, memory(), { companion: crew.companion("page") });
  const [visit, reader, limited] = [open(), open({ write: false }), open({ queues: ["mail"] })];
  try {
    await visit.bq.schedule("nightly", RULE, ORDER, {});
    for (const path of ["/unschedule?schedule=nightly", "/plan?queue=mail&schedule=nightly"]) {
      assert.equal((await reader.post(path, { action: "now" })).status, 403);
      assert.equal((await limited.post(path, { action: "now" })).status, 404);
    }
    assert.doesNotMatch(visibleText(await reader.get("/")), /Remove/);
    const first = await visit.get("/");
    assert.match(visibleText(first), /nightly .* 0 0 1 1 \*/);
    const plan = await visit.post(linkTo("plan", first), { action: "now" });
    assert.match(await visit.apply(plan), /1 of 1 sent/);
    await visit.post(linkTo("unschedule", await visit.get(linkTo("unschedule", first))));
    const { ready, timers } = await visit.bq.size();
    assert.deepEqual({ ready, timers, left: await listed(crew) }, {
      ready: 1,
      timers: 0,
      left: [],
    });
  } finally {
    await Promise.all([visit, reader, limited].map(({ bq }) => bq.close()));
  }
});
