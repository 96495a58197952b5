/**
 * Tests a job whose worker creates its parts (`features/jobs/splitting.ts`) on each real broker.
 *
 * A _part_ is a job that another job waits for. Here a book has two chapters as its parts, and each
 * chapter has two pages. The worker _splits_ a job: it stores the parts, and a copy of the job's
 * message, which is sent to the broker when the parts are done.
 *
 * @module
 * @level long
 * @portable long
 * @slow
 */

import assert from "node:assert/strict";
import { type BabelQueue, type BabelQueueOptions, memory } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { InMemoryStore } from "@bq/core/idempotency";
import { type JobContext, Jobs } from "@bq/core/jobs";
import { receiveWebhook, signWebhook } from "@bq/core/webhook";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { QueueFixture, type RecordedClient } from "../../fixtures/queue_fixture.ts";
import { pollForLambda } from "../../promises/lambda_poller.ts";
import type { WorkerPlan } from "../../promises/plan.ts";
import { bodiesOn, type Place, SET_UP_BY_NAME } from "../../promises/setups.ts";
import { transportOf } from "../../promises/transports.ts";
import type { SetUpName } from "../../promises/trial.ts";
import { absentPeer, startPeer } from "../../transports/azure-service-bus/peer/mod.ts";

const BOOK = "urn:babel:books:print";
const CHAPTER = "urn:babel:books:chapter";
const PAGE = "urn:babel:books:page";
const TRACE_ID = "7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b";
const PUSHED = /a webhook or a serverless function received it/;
const BROKER_WAIT = { timeoutMs: 90_000 };
const TEST_OPTIONS = { timeoutMs: 400_000, sanitize: false };

type Scenario = (fixture: QueueFixture, place: Place) => Promise<void>;

async function createQueue(setUp: SetUpName, url: string, name: string): Promise<Place> {
  const { create, suffix = "" } = SET_UP_BY_NAME[setUp];
  const trial = { setUp, feature: "plain", event: "pauses", handlers: 1 } as const;
  const place = { trial, url, queue: name + suffix };
  await create?.(place);
  return place;
}

async function createClient(
  fixture: QueueFixture,
  place: Place,
  options: BabelQueueOptions = {},
): Promise<RecordedClient> {
  const defaults = { queue: place.queue, companion: memoryCompanion(), deadLetter: true };
  return fixture.clientOn(await transportOf(place), { ...defaults, ...options });
}

async function joinParts(ctx: JobContext): Promise<string> {
  return (await ctx.parts<string>()).map(({ result }) => result).join(" ");
}

/** The book's `after` fails once, so the message that is split is a retry. */
const assertBookIsJoined: Scenario = async (fixture, place) => {
  const { bq, seen } = await createClient(fixture, place);
  const { keys, headers } = bq.transport.capabilities;
  const keyAndHeaders = {
    ...(keys && { key: "ada" }),
    ...(headers && { headers: { plan: "pro" } }),
  };
  const runs: Record<string, unknown[]> = {};
  const record = (name: unknown, { attempt, key, headers, traceId }: JobContext): void => {
    (runs[`${name}`] ??= []).push({
      attempt,
      key: key ?? undefined,
      plan: headers["plan"],
      traceId,
    });
  };
  const partsOf = (message: string, prefix: unknown) =>
    [1, 2].map((n) => ({ message, data: { name: `${prefix}${n}` }, ...keyAndHeaders }));
  let bookListings = 0;
  const jobs = new Jobs(bq)
    .handle(PAGE, ({ name }, ctx) => (record(name, ctx), name))
    .handle(CHAPTER, ({ name }, ctx) => (record(name, ctx), joinParts(ctx)), {
      after: ({ name }) => partsOf(PAGE, `${name}.`),
    })
    .handle(BOOK, (_, ctx) => (record("book", ctx), joinParts(ctx)), {
      after() {
        if (++bookListings === 1) throw new Error("the manuscript is locked");
        return partsOf(CHAPTER, "");
      },
    });

  void bq.run();
  const id = await jobs.publish(BOOK, {}, { traceId: TRACE_ID, ...keyAndHeaders });

  const signal = AbortSignal.timeout(BROKER_WAIT.timeoutMs);
  assert.equal(await jobs.result(id, { signal }), "1.1 1.2 2.1 2.2");
  const oneRun = [
    { attempt: 1, key: keyAndHeaders.key, plan: keyAndHeaders.headers?.plan, traceId: TRACE_ID },
  ];
  const names = ["book", "1", "2", "1.1", "1.2", "2.1", "2.2"];
  assert.deepEqual(runs, Object.fromEntries(names.map((name) => [name, oneRun])));
  assert.equal(bookListings, 2);
  assert.deepEqual(seen.of("deadLettered"), []);
};

/** Publishes a book, lets `deliver` hand it to the client, and checks that nothing of it ran. */
async function assertBookFails(
  bq: BabelQueue,
  reason: RegExp,
  deliver: () => unknown,
): Promise<string> {
  const calls: string[] = [];
  const jobs = new Jobs(bq).handle(BOOK, () => void calls.push("handler"), {
    after: () => (calls.push("after"), [{ message: PAGE, data: {} }]),
  });
  const id = await jobs.publish(BOOK, {}, bq.transport.capabilities.keys ? { key: "ada" } : {});

  await deliver();

  await eventually(async () => (await jobs.status(id))?.state === "failed", BROKER_WAIT);
  const { attempt, error, parts } = (await jobs.status(id))!;
  assert.match(error!.message, reason);
  assert.deepEqual({ attempt, parts, calls }, { attempt: 1, parts: undefined, calls: [] });
  return id;
}

function refusedWith(reason: RegExp): Scenario {
  return async (fixture, place) => {
    const { bq, seen } = await createClient(fixture, place);
    const stop = new AbortController();
    let polling: Promise<void> | undefined;
    const id = await assertBookFails(bq, reason, () => {
      if (place.trial.setUp !== "sqs lambda") return void bq.run();
      polling = pollForLambda(bq, place as WorkerPlan, stop.signal);
    }).finally(() => stop.abort());
    await polling;

    await eventually(() => seen.of("deadLettered").length === 1, BROKER_WAIT);
    const deadLetters = await SET_UP_BY_NAME[place.trial.setUp].records!(place, bq);
    assert.deepEqual(deadLetters.map((body) => JSON.parse(body).meta.id), [id]);
  };
}

/** The group `audit` reads the same topic with a plain handler, and shares the companion. */
const assertOtherGroupIsSeparate: Scenario = async (fixture, place) => {
  const { trial, url, queue } = place;
  const pages = await createQueue(trial.setUp, url, `${queue}-pages`);
  const companion = memoryCompanion();
  const { bq } = await createClient(fixture, place, { companion });
  const { bq: pageWorker } = await createClient(fixture, pages, { companion });
  // The transport names its group after `queue`.
  const auditTransport = await transportOf({ ...place, queue: `${queue}-audit` });
  const { bq: audit } = fixture.clientOn(auditTransport, { companion });
  const audited: unknown[] = [];
  new Jobs(audit).handle(BOOK, ({ title }) => (audited.push(title), "audited"));
  new Jobs(pageWorker).handle(PAGE, ({ name }) => name);
  const jobs = new Jobs(bq).handle(BOOK, (_, ctx) => joinParts(ctx), {
    after: () => ["1", "2"].map((name) => ({ message: PAGE, queue: pages.queue, data: { name } })),
  });

  // The book is split. The other group then handles the original, which must not end the job.
  const id = await jobs.publish(BOOK, { title: "split" }, { key: "ada" });
  void bq.run();
  await eventually(async () => (await jobs.status(id))?.parts?.total === 2, BROKER_WAIT);
  void audit.run();
  await eventually(() => audited.length === 1, BROKER_WAIT);

  void pageWorker.run();
  const signal = AbortSignal.timeout(BROKER_WAIT.timeoutMs);
  assert.equal(await jobs.result(id, { signal }), "1 2");

  // A later message with the same key follows the copy, so the other group has skipped that.
  await bq.publish(BOOK, { title: "later" }, { key: "ada" });
  await eventually(() => audited.includes("later"), BROKER_WAIT);
  assert.deepEqual(audited, ["split", "later"]);
};

const JOINS = {
  title: "nested parts run once, and each parent keeps its key, headers and trace at attempt 1",
  run: assertBookIsJoined,
};
const REFUSES_ORDERED = {
  title: "a job with `after` is dead-lettered, because its queue keeps messages in place",
  run: refusedWith(/keeps an order/),
};
const REFUSES_PUSHED = {
  title: "a job with `after` is dead-lettered, because it was pushed",
  run: refusedWith(PUSHED),
};
const KEEPS_GROUPS_APART = {
  title: "another group handles a split job once, and cannot end it",
  run: assertOtherGroupIsSeparate,
};

for (
  const { ignore, start, cases } of [
    {
      ignore: await brokers.absentRedis(),
      start: brokers.startRedis,
      cases: [["redis legacy", JOINS], ["redis zset", JOINS]],
    },
    {
      ignore: await brokers.absentRabbitmq(),
      start: brokers.startRabbitmq,
      cases: [["rabbitmq classic", JOINS]],
    },
    {
      ignore: await brokers.absentKafka(),
      start: brokers.startKafka,
      cases: [["kafka partition", JOINS], ["kafka key", JOINS], ["kafka key", KEEPS_GROUPS_APART]],
    },
    {
      ignore: await brokers.absentArtemis(),
      start: brokers.startArtemis,
      cases: [["artemis", JOINS]],
    },
    {
      ignore: await brokers.absentPulsar(),
      start: brokers.startPulsar,
      cases: [["pulsar shared", JOINS], ["pulsar key", JOINS]],
    },
    {
      ignore: await brokers.absentSqs(),
      start: brokers.startSqs,
      cases: [["sqs standard", JOINS], ["sqs fifo", REFUSES_ORDERED], [
        "sqs lambda",
        REFUSES_PUSHED,
      ]],
    },
    {
      ignore: absentPeer(),
      start: startPeer,
      cases: [["service-bus plain", JOINS], ["service-bus sessions", REFUSES_ORDERED]],
    },
  ] as const
) {
  const broker = brokers.brokerOfFile(ignore, () => start());
  for (const [setUp, { title, run }] of cases) {
    test(`on ${setUp}, ${title}`, () =>
      new QueueFixture().run(async (fixture) => {
        await run(fixture, await createQueue(setUp, broker().url, fixture.queue));
      }), { ...TEST_OPTIONS, ignore });
  }
}

test("a job with `after` that a webhook delivers fails, and is rejected to its sender", () =>
  new QueueFixture().run(async (fixture) => {
    const { bq } = fixture.clientOn(memory(), { companion: true });
    const secret = "a-secret-of-at-least-32-characters";

    await assertBookFails(bq, PUSHED, async () => {
      const [body] = await bodiesOn(bq, fixture.queue);
      const headers = await signWebhook(body!, { secret });
      const request = new Request("http://localhost/", { method: "POST", headers, body: body! });
      const replayCache = new InMemoryStore();
      assert.equal((await receiveWebhook(bq, request, { secret, replayCache })).status, 422);
    });
  }));
