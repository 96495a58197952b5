/**
 * Tests the jobs that a worker refuses to _split_ into the parts that `after` returns
 * (`features/jobs/splitting.ts`). A refused job fails on its first attempt, and becomes a dead letter
 * that gives the reason.
 *
 * @module
 * @level unit
 * @portable long
 */

import type { HandlerContext } from "@bq/core";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import type { JobHandleOptions } from "@bq/core/jobs";
import type { Transport } from "@bq/core/transport";
import { receiveMessages } from "@bq/core/webhook";
import assert from "node:assert/strict";
import { bytes } from "../../fixtures/bytes.ts";
import { advanceUntilSettled } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import {
  bodiesOf,
  countMessages,
  DOCUMENT,
  type Documents,
  handleDocuments,
  PAGE,
  pagesOf,
  work,
} from "./documents.ts";
import { type Fixture, withJobs } from "./fixture.ts";

/** Asserts that the only dead letter gives `reason`, and that no part or handler has run. */
async function assertRefused({ bq }: Fixture, { runs }: Documents, reason: RegExp): Promise<void> {
  const deadLetters = await bodiesOf(bq, "default.dlq");
  assert.equal(deadLetters.length, 1);
  const { error, attempts } = JSON.parse(deadLetters[0]!).dead_letter;
  assert.match(error, reason);
  assert.equal(attempts, 1);
  assert.deepEqual({ pages: runs.pages, joins: runs.joins }, { pages: 0, joins: 0 });
}

test("a job is refused on a queue whose messages must keep their position", () =>
  withJobs(
    {},
    async (fixture) => {
      const documents = handleDocuments(fixture.jobs);
      const id = await fixture.jobs.publish(DOCUMENT, { pages: 2 });
      await work(fixture);
      await assertRefused(fixture, documents, /order|position/);
      assert.equal((await fixture.jobs.status(id))?.state, "failed");
      assert.equal(documents.runs.splits, 0);
    },
    (transport) => ({
      ...transport,
      forCompanion: { ...transport.forCompanion!, staysInPlace: () => true },
    }),
  ));

test("a job that a webhook delivers is refused", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock } = fixture;
    const documents = handleDocuments(jobs);
    const id = await jobs.publish(DOCUMENT, { pages: 2 });
    const [body] = await bodiesOf(bq, "default");
    await advanceUntilSettled(receiveMessages(bq, [{ body: bytes(body!) }]), clock);
    const { state, error } = (await jobs.status(id))!;
    assert.equal(state, "failed");
    assert.match(error!.message, /webhook/);
    assert.deepEqual(documents.runs, { splits: 0, pages: 0, joins: 0 });
  }));

/** Deduplicates documents by their name, and every other message by its id. */
function byDocumentName(ctx: HandlerContext): string {
  return ctx.urn === DOCUMENT ? `document:${(ctx.data as { name: string }).name}` : ctx.messageId;
}

test("a job is refused if its idempotency key does not contain its id", () =>
  withJobs({}, async (fixture) => {
    fixture.bq.use(idempotent(new InMemoryStore(), { key: byDocumentName }));
    const documents = handleDocuments(fixture.jobs);
    await fixture.jobs.publish(DOCUMENT, { name: "a", pages: 2 });
    await work(fixture);
    await assertRefused(fixture, documents, /'key' of idempotent\(\).*'messageId'/);
    assert.equal(documents.runs.splits, 0);
  }));

test("two publishes with their idempotency key as the id run one list of parts", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    bq.use(idempotent(new InMemoryStore(), { key: byDocumentName }));
    const { runs } = handleDocuments(jobs);
    await bq.publish(DOCUMENT, { name: "a", pages: 2 }, { messageId: "document:a" });
    await bq.publish(DOCUMENT, { name: "a", pages: 2 }, { messageId: "document:a" });
    await work(fixture);
    assert.deepEqual((await jobs.status("document:a"))?.result, [1, 2]);
    assert.deepEqual(runs, { splits: 1, pages: 2, joins: 1 });
  }));

test("a job is split if its idempotency key adds the queue to its id", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    bq.use(idempotent(new InMemoryStore(), { key: (ctx) => `${ctx.queue}:${ctx.messageId}` }));
    handleDocuments(jobs);
    const id = await jobs.publish(DOCUMENT, { pages: 2 });
    await work(fixture);
    assert.deepEqual((await jobs.status(id))?.result, [1, 2]);
  }));

test("a job from a schedule with overlap is refused", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs, clock } = fixture;
    const documents = handleDocuments(jobs);
    const tick = new Date(clock.now() + 1_000);
    const rule = { nextRun: (from: Date) => from < tick ? tick : null };
    await bq.schedule("nightly", rule, DOCUMENT, { pages: 2 }, { overlap: "skip" });
    await work(fixture);
    await assertRefused(fixture, documents, /overlap/);
  }));

for (
  const { what, id } of [{ what: "no id" }, {
    what: "an id of 201 characters",
    id: "x".repeat(201),
  }]
) {
  test(`a message with ${what} is refused`, () =>
    withJobs({}, async (fixture) => {
      const documents = handleDocuments(fixture.jobs);
      const meta = { id, queue: "default", lang: "python", schema_version: 1, created_at: 1 };
      const envelope = { job: DOCUMENT, trace_id: "t", data: { pages: 2 }, meta, attempts: 0 };
      await fixture.bq.publishRaw("default", bytes(JSON.stringify(envelope)));
      await work(fixture);
      await assertRefused(fixture, documents, /\bid\b/);
    }));
}

/** Gives every delivery the URN `DOCUMENT` in the broker's metadata, as Pulsar's `bq-job` can. */
function routeToDocument(transport: Transport): Transport {
  return {
    ...transport,
    async subscribe(...args) {
      const subscription = await transport.subscribe(...args);
      const receive = subscription.receive.bind(subscription);
      subscription.receive = async (...receiveArgs) =>
        (await receive(...receiveArgs)).map((delivery) =>
          Object.assign(delivery, { route: DOCUMENT })
        );
      return subscription;
    },
  };
}

test("a message that is routed by a URN other than its body's is refused", () =>
  withJobs({}, async (fixture) => {
    const documents = handleDocuments(fixture.jobs);
    await fixture.bq.publish("urn:babel:documents:scan", { pages: 2 });
    await work(fixture, ["default"]);
    await assertRefused(fixture, documents, /URN/);
  }, routeToDocument));

test("a message whose record belongs to another start is refused, and leaves that job alone", () =>
  withJobs({}, async (fixture) => {
    const { bq, jobs } = fixture;
    const documents = handleDocuments(jobs);
    const messageId = "report";
    await jobs.publish(DOCUMENT, { pages: 1 }, { messageId, restart: "finished", delayMs: 10_000 });
    await bq.publish(DOCUMENT, { pages: 2 }, { messageId });
    await work(fixture);
    await assertRefused(fixture, documents, /another publish has the record/);

    await work(fixture, undefined, 10_000);
    assert.deepEqual((await jobs.status(messageId))?.result, [1]);
  }));

const LARGE_PAGE = { message: PAGE, data: { text: "x".repeat(100_000) }, queue: "pages" };

for (
  const { what, parts, reason } of [
    { what: "20,001 parts", parts: () => pagesOf(20_001), reason: /20,?000/ },
    // 170 × 100,000 bytes are 16.2 MiB.
    { what: "more than 16 MiB", parts: () => Array(170).fill(LARGE_PAGE), reason: /16 MiB/ },
    { what: "undefined", parts: () => undefined, reason: /array/ },
    { what: "promises", parts: () => [Promise.resolve({})], reason: /after\[0\].*Promise\.all/ },
  ]
) {
  test(`a job whose after() returns ${what} is refused, and no part is stored`, () =>
    withJobs({}, async (fixture) => {
      const { bq, jobs, records } = fixture;
      const documents = handleDocuments(jobs, { after: parts } as JobHandleOptions);
      const id = await jobs.publish(DOCUMENT, {});
      await work(fixture);
      await assertRefused(fixture, documents, reason);
      assert.equal((await jobs.status(id))?.state, "failed");
      assert.equal(await records(), 1);
      assert.deepEqual(await countMessages(bq), { queued: 0, dead: 1 });
    }));
}

test("an invalid part fails the attempt with its index, and the valid parts are not stored", () =>
  withJobs({ maxAttempts: 1 }, async (fixture) => {
    const documents = handleDocuments(fixture.jobs, {
      after: () => [...pagesOf(1), { message: "", data: {} }],
    });
    await fixture.jobs.publish(DOCUMENT, {});
    await work(fixture);
    await assertRefused(fixture, documents, /after\[1\]/);
    assert.equal(await fixture.records(), 1);
  }));

for (const options of [{ after: [] }, { allowFailedParts: "yes" }]) {
  const [name] = Object.keys(options);
  test(`jobs.handle() rejects an option '${name}' of the wrong type`, () =>
    withJobs({}, ({ jobs }) => {
      assert.throws(() => jobs.handle(DOCUMENT, () => {}, options as never), {
        code: "invalid_option",
        message: new RegExp(name!),
      });
      return Promise.resolve();
    }));
}
