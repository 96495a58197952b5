/**
 * Tests the encryption of a job's result and progress (`features/jobs/sealing.ts`, `opening.ts` and
 * `sealed.ts`). A _marked_ job has a field that `gdpr()` encrypts.
 *
 * Most tests use a synchronous cipher, because WebCrypto does not follow the fake clock.
 *
 * @module
 * @level unit
 * @portable short
 */

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { DependencyError, NonRetriableError } from "@bq/core";
import {
  AesGcmCipher,
  type Cipher,
  DecryptError,
  gdpr,
  type GdprOptions,
  keyRing,
} from "@bq/core/gdpr";
import type { JobContext } from "@bq/core/jobs";
import { findMessages } from "@bq/core/operations";
import { mapProvider } from "@bq/core/schema";
import { text } from "../../fixtures/bytes.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { DOCUMENT, PAGE, work } from "./documents.ts";
import { type Fixture, JOB, withJobs } from "./fixture.ts";

const EMAIL = "ada@example.com";
const MARKED = { email: EMAIL };
const schemas = mapProvider({ [JOB]: { properties: { email: { "x-gdpr-sensitive": true } } } });

/** Returns a cipher whose ciphertexts begin with the name of their key. */
function cipherOf(keyOf: () => string = () => "shared"): Cipher {
  return {
    encrypt: (bytes) => `${keyOf()}:${bytes.join(".")}`,
    decrypt(ciphertext) {
      const numbers = /^\w+:([\d.]+)$/.exec(ciphertext)?.[1];
      if (numbers === undefined) throw new DecryptError("no ciphertext");
      return Uint8Array.from(numbers.split("."), Number);
    },
  };
}

function testMarked(
  title: string,
  check: (fixture: Fixture) => Promise<void>,
  options: Partial<GdprOptions> = {},
): void {
  test(title, () =>
    withJobs({}, (fixture) => {
      fixture.bq.use(gdpr({ schemas, cipher: cipherOf(), ...options }));
      return check(fixture);
    }));
}

/** Returns the stored JSON of all records. */
async function storedText({ store }: Fixture): Promise<string> {
  const entries = await store.list("jobs memory:", { max: 1_000 });
  return entries.map(({ data }) => text(data)).join("\n");
}

const resultsOfParts = async (_: unknown, ctx: JobContext) =>
  (await ctx.parts()).map(({ result }) => result);

testMarked(
  "a marked job's result and progress are encrypted, and read in clear",
  async (fixture) => {
    const { jobs } = fixture;
    const result = { to: EMAIL, id: 2n ** 60n + 1n };
    jobs.handle(JOB, async (_, ctx) => {
      await ctx.progress(`writing to ${EMAIL}`);
      await fixture.clock.sleep(1_000);
      return result;
    });
    const id = await jobs.publish(JOB, MARKED);
    const watching = Array.fromAsync(jobs.watch(id));
    await fixture.run(600);
    assert.doesNotMatch(await storedText(fixture), /ada@/);
    assert.equal((await jobs.status(id))?.progress, `writing to ${EMAIL}`);

    await fixture.clock.advance(1_000);
    assert.doesNotMatch(await storedText(fixture), /ada@/);
    assert.deepEqual(await jobs.result(id), result);
    assert.deepEqual((await watching).map(({ state }) => state), ["waiting", "running", "done"]);
    assert.deepEqual((await watching).at(-1)!.result, result);
  },
);

testMarked("a job without a marked value is stored in clear", async (fixture) => {
  fixture.jobs.handle(JOB, () => "report.pdf");
  await fixture.jobs.publish(JOB, {});
  await work(fixture);
  assert.match(await storedText(fixture), /"result":"report\.pdf"/);
});

for (
  const { progress, isReadable } of [
    { progress: 0, isReadable: true },
    { progress: 99.5, isReadable: true },
    { progress: { percent: 100 }, isReadable: true },
    { progress: { done: 3, total: 400 }, isReadable: true },
    { progress: 101, isReadable: false },
    { progress: "50", isReadable: false },
    { progress: null, isReadable: false },
    { progress: { percent: 50, name: "Ada" }, isReadable: false },
    { progress: { done: 1.5, total: 2 }, isReadable: false },
    { progress: { total: 81_000 }, isReadable: false },
  ]
) {
  const outcome = isReadable ? "can" : "cannot";
  testMarked(
    `a reader without the key ${outcome} see the progress ${JSON.stringify(progress)}`,
    async (fixture) => {
      fixture.jobs.handle(JOB, (_, ctx) => ctx.progress(progress));
      const id = await fixture.jobs.publish(JOB, MARKED);
      await work(fixture);
      const keyless = fixture.client();

      assert.deepEqual((await fixture.jobs.status(id))?.progress, progress);
      assert.deepEqual(
        (await keyless.jobs.status(id))?.progress,
        isReadable ? progress : undefined,
      );
      const { jobs: found } = await findMessages(keyless.bq, id);
      assert.deepEqual(found?.[0]?.progress, isReadable ? progress : "[encrypted]");
    },
  );
}

testMarked("without the key, a job is done, but result() rejects", async (fixture) => {
  fixture.jobs.handle(JOB, () => 7);
  const id = await fixture.jobs.publish(JOB, MARKED);
  await work(fixture);
  const { jobs } = fixture.client();

  const { state, result } = (await jobs.status(id))!;
  assert.deepEqual({ state, result }, { state: "done", result: undefined });
  await assert.rejects(jobs.result(id), { code: "decrypt_failed", message: /Add gdpr\(\)/ });
});

testMarked("a retry resumes from an encrypted checkpoint", async (fixture) => {
  fixture.jobs.handle(JOB, async (_, ctx) => {
    if (ctx.attempt > 1) return ctx.lastProgress;
    await ctx.progress({ last: EMAIL });
    throw new Error("once more");
  });
  const id = await fixture.jobs.publish(JOB, MARKED);
  await fixture.run(100);
  assert.doesNotMatch(await storedText(fixture), /ada@/);
  await fixture.clock.advance(5_000);
  assert.deepEqual(await fixture.jobs.result(id), { last: EMAIL });
});

testMarked("the result of a job that was cancelled too late is encrypted", async (fixture) => {
  const { jobs, clock } = fixture;
  jobs.handle(JOB, () => clock.sleep(2_000).then(() => EMAIL));
  const id = await jobs.publish(JOB, MARKED);
  await fixture.run(1_000);
  await jobs.cancel(id);
  await clock.advance(2_000);
  assert.doesNotMatch(await storedText(fixture), /ada@/);
  assert.equal((await jobs.status(id))?.result, EMAIL);
});

testMarked("a restart keeps the previous result encrypted", async (fixture) => {
  const options = { messageId: "letter", restart: "finished" } as const;
  fixture.jobs.handle(JOB, () => EMAIL);
  await fixture.jobs.publish(JOB, MARKED, options);
  const firstResult = fixture.client().jobs.result("letter").catch(({ code }) => code);
  await work(fixture);
  await fixture.jobs.publish(JOB, MARKED, options);
  assert.match(await storedText(fixture), /"previous":.*"sealed"/);
  assert.doesNotMatch(await storedText(fixture), /ada@/);
  assert.equal(await firstResult, "decrypt_failed");
});

testMarked(
  "an unmarked parent's result is encrypted once it has read a marked part",
  async (fixture) => {
    const { jobs } = fixture;
    jobs.handle(JOB, ({ email }) => email).handle(DOCUMENT, resultsOfParts);
    const id = await jobs.publish(DOCUMENT, {}, { after: [{ message: JOB, data: MARKED }] });
    await work(fixture);

    assert.doesNotMatch(await storedText(fixture), /ada@/);
    assert.deepEqual(await jobs.result(id), [EMAIL]);
    assert.equal((await jobs.parts(id))[0]!.result, EMAIL);
  },
);

/** Lets `JOB` create one part without marked values, which reports and returns `EMAIL`. */
function handleSplitJob({ jobs }: Pick<Fixture, "jobs">): void {
  jobs.handle(PAGE, async (_, ctx) => (await ctx.progress(EMAIL), EMAIL));
  jobs.handle(JOB, resultsOfParts, { after: () => [{ message: PAGE, data: {} }] });
}

for (
  const { what, data, isEncrypted } of [
    { what: "a marked job on its queue", data: MARKED, isEncrypted: true },
    { what: "an unmarked job", data: {}, isEncrypted: false },
  ]
) {
  testMarked(
    `an unmarked part created by ${what} is ${isEncrypted ? "encrypted" : "stored in clear"}`,
    async (fixture) => {
      handleSplitJob(fixture);
      const id = await fixture.jobs.publish(JOB, data);
      await work(fixture);

      assert.deepEqual(await fixture.jobs.result(id), [EMAIL]);
      assert.equal((await storedText(fixture)).includes(EMAIL), !isEncrypted);
    },
  );
}

const KEY = new Uint8Array(32);
const aes = new AesGcmCipher(KEY);

/** How a job gets its part, other than from its own `after` on its own queue. */
const OTHER_PARTS = [
  { part: "created on another queue", isListed: false, queue: "pages" },
  { part: "listed on the job's queue", isListed: true, queue: "default" },
  { part: "listed on another queue", isListed: true, queue: "pages" },
];

const OTHER_PART_SETUPS = [
  { setup: "with an AesGcmCipher", cipher: aes, isEncrypted: true },
  {
    setup: "with a keyRing",
    cipher: keyRing({ current: "a", keys: { a: KEY } }),
    isEncrypted: true,
  },
  { setup: "with a custom cipher", cipher: cipherOf(), isEncrypted: false },
  { setup: "with a subclass", cipher: new class extends AesGcmCipher {}(KEY), isEncrypted: false },
  { setup: "if the job has no marked value", cipher: aes, data: {}, isEncrypted: false },
];

/** Advances the clock until a job is done. WebCrypto needs real time for that. */
async function advanceUntilDone({ jobs, clock }: Fixture, id: string): Promise<void> {
  await eventually(async () => {
    await clock.advance(100);
    return (await jobs.status(id))?.state === "done";
  });
}

for (const { part, isListed, queue } of OTHER_PARTS) {
  const after = [{ message: PAGE, data: {}, queue }];
  const handleOptions = isListed ? {} : { after: () => after };
  const publishOptions = isListed ? { after } : {};

  for (const { setup, cipher, data = MARKED, isEncrypted } of OTHER_PART_SETUPS) {
    testMarked(
      `an unmarked part ${part} is ${isEncrypted ? "encrypted" : "stored in clear"} ${setup}`,
      async (fixture) => {
        const { bq, jobs } = fixture;
        jobs.handle(PAGE, async (_, ctx) => (await ctx.progress(EMAIL), EMAIL));
        jobs.handle(JOB, resultsOfParts, handleOptions);
        const id = await jobs.publish(JOB, data, publishOptions);
        void bq.run({ queues: ["default", "pages"] });
        await advanceUntilDone(fixture, id);

        assert.deepEqual(await jobs.result(id), [EMAIL]);
        assert.equal((await storedText(fixture)).includes(EMAIL), !isEncrypted);
      },
      { cipher },
    );
  }

  if (queue === "default") continue;
  testMarked(`a part ${part} stays readable if its service has another key`, async (fixture) => {
    const service = fixture.client();
    service.bq.use(gdpr({ schemas, cipher: new AesGcmCipher(new Uint8Array(32).fill(1)) }));
    service.jobs.handle(PAGE, () => "1.jpg");
    fixture.jobs.handle(JOB, resultsOfParts, handleOptions);
    const id = await fixture.jobs.publish(JOB, MARKED, publishOptions);
    void service.bq.run({ queue });
    void fixture.bq.run();
    await advanceUntilDone(fixture, id);

    assert.deepEqual(await fixture.jobs.result(id), ["1.jpg"]);
  }, { cipher: aes });
}

testMarked("a worker with two gdpr plugins encrypts a part with its parent's", async (fixture) => {
  const worker = fixture.client();
  const otherSchemas = mapProvider({
    [DOCUMENT]: { properties: { title: { "x-gdpr-sensitive": true } } },
  });
  const otherCipher = new AesGcmCipher(new Uint8Array(32).fill(1));
  worker.bq.use(gdpr({ schemas: otherSchemas, cipher: otherCipher }));
  worker.bq.use(gdpr({ schemas, cipher: aes }));
  for (const { jobs } of [worker, fixture]) {
    jobs.handle(PAGE, () => EMAIL).handle(JOB, resultsOfParts);
  }
  const after = [{ message: PAGE, data: {}, queue: "pages" }];
  const id = await fixture.jobs.publish(JOB, MARKED, { after });
  void worker.bq.run({ queue: "pages" });
  void fixture.bq.run({ queue: "default" });
  await advanceUntilDone(fixture, id);

  assert.deepEqual(await fixture.jobs.result(id), [EMAIL]);
  assert.equal((await storedText(fixture)).includes(EMAIL), false);
}, { cipher: aes });

testMarked("the parts of a marked job's part are encrypted too", async (fixture) => {
  const { jobs } = fixture;
  jobs.handle(JOB, resultsOfParts, { after: () => [{ message: DOCUMENT, data: {} }] });
  jobs.handle(DOCUMENT, resultsOfParts, { after: () => [{ message: PAGE, data: {} }] });
  jobs.handle(PAGE, () => EMAIL);
  const id = await jobs.publish(JOB, MARKED);
  await work(fixture);

  assert.deepEqual(await jobs.result(id), [[EMAIL]]);
  assert.doesNotMatch(await storedText(fixture), /ada@/);
});

test("publish() with parts needs no schema if a wrapper skips gdpr()", () =>
  withJobs({}, async ({ bq, jobs }) => {
    const requestedUrns: string[] = [];
    const schemaFor = (urn: string): undefined => void requestedUrns.push(urn);
    bq.use({ ...gdpr({ schemas: { schemaFor }, cipher: aes }), publish: (_, next) => next() });

    await jobs.publish(JOB, { pages: 1 }, { after: [{ message: PAGE, data: {} }] });

    assert.deepEqual(requestedUrns, []);
  }));

for (
  const { data, isEncrypted } of [
    { data: MARKED, isEncrypted: true },
    { data: {}, isEncrypted: false },
  ]
) {
  const outcome = isEncrypted
    ? "a marked job's part is encrypted"
    : "an unmarked job's part is stored in clear";
  test(`${outcome} if only a wrapper of gdpr() can reach the schemas`, () =>
    withJobs({}, async (fixture) => {
      const tenant = new AsyncLocalStorage<string>();
      const schemaFor = (urn: string): ReturnType<typeof schemas.schemaFor> => {
        if (tenant.getStore() === undefined) throw new Error("no tenant");
        return schemas.schemaFor(urn);
      };
      const inner = gdpr({ schemas: { schemaFor }, cipher: aes });
      fixture.bq.use({
        ...inner,
        publish: (message, next) => tenant.run("acme", () => inner.publish!(message, next)),
        handle: (ctx, next) => tenant.run("acme", () => inner.handle!(ctx, next)),
      });
      fixture.jobs.handle(PAGE, () => EMAIL).handle(JOB, resultsOfParts);
      const id = await fixture.jobs.publish(JOB, data, { after: [{ message: PAGE, data: {} }] });
      void fixture.bq.run();
      await advanceUntilDone(fixture, id);

      assert.deepEqual(await fixture.jobs.result(id), [EMAIL]);
      assert.equal((await storedText(fixture)).includes(EMAIL), !isEncrypted);
    }));
}

test("a marked job's part is encrypted even if a wrapper skips gdpr() for the part's URN", () =>
  withJobs({}, async (fixture) => {
    const inner = gdpr({ schemas, cipher: cipherOf() });
    fixture.bq.use({
      ...inner,
      publish: (message, next) => message.urn === JOB ? inner.publish!(message, next) : next(),
    });
    handleSplitJob(fixture);
    const id = await fixture.jobs.publish(JOB, MARKED);
    await work(fixture);

    assert.deepEqual(await fixture.jobs.result(id), [EMAIL]);
    assert.doesNotMatch(await storedText(fixture), /ada@/);
  }));

for (
  const { what, value, reason } of [
    { what: "a key", value: { "bob: 1 Elm St": NaN }, reason: "NaN is not a JSON number" },
    {
      what: "a getter's error",
      value: {
        get name(): never {
          throw new Error("bob is unknown");
        },
      },
      reason: "reading it failed",
    },
  ]
) {
  testMarked(`a marked job's refused result and progress do not quote ${what}`, async (fixture) => {
    fixture.jobs.handle(JOB, async (_, ctx) => (await ctx.progress(value), value));
    const id = await fixture.jobs.publish(JOB, MARKED);
    await work(fixture);

    const { error } = (await fixture.jobs.status(id))!;
    assert.equal(error?.message, `Cannot store the result of a job: ${reason}`);
    const warnings = fixture.seen.of("warning");
    assert.deepEqual(warnings.map(({ code }) => code), ["progressIgnored", "resultIgnored"]);
    assert.doesNotMatch(JSON.stringify(warnings), /bob/);
  });
}

testMarked("a parent's error loses its quotes of a part's encrypted result", async (fixture) => {
  const { jobs } = fixture;
  jobs.handle(JOB, ({ email }) => ({ mailbox: email })).handle(DOCUMENT, async (_, ctx) => {
    const [part] = await ctx.parts<{ mailbox: string }>();
    throw new NonRetriableError(`no such mailbox: ${part!.result!.mailbox}`);
  });
  const id = await jobs.publish(DOCUMENT, {}, { after: [{ message: JOB, data: MARKED }] });
  await work(fixture);

  assert.equal((await jobs.status(id))!.error!.message, "no such mailbox: [redacted]");
  assert.doesNotMatch(await storedText(fixture), /ada@/);
});

test("a result gets the key of the gdpr plugin that a wrapper chooses", () =>
  withJobs({}, async (fixture) => {
    const eu = gdpr({ schemas, cipher: cipherOf(() => "eu") });
    const us = gdpr({ schemas, cipher: cipherOf(() => "us") });
    const pluginOf = (data: unknown) => Object(data).region === "eu" ? eu : us;
    fixture.bq.use({
      ...eu,
      publish: (message, next) => pluginOf(message.data).publish!(message, next),
      handle: (ctx, next) => pluginOf(ctx.data).handle!(ctx, next),
    });
    fixture.jobs.handle(JOB, ({ email }) => email);
    const id = await fixture.jobs.publish(JOB, { ...MARKED, region: "us" });
    await work(fixture);

    assert.match(await storedText(fixture), /"result":"us:/);
    assert.equal(await fixture.jobs.result(id), EMAIL);
  }));

testMarked(
  "a part is unreadable for older workers only until its parent is done",
  async (fixture) => {
    const { jobs } = fixture;
    jobs.handle(JOB, () => 1).handle(DOCUMENT, resultsOfParts);
    await jobs.publish(DOCUMENT, {}, { after: [{ message: JOB, data: MARKED, queue: "pages" }] });
    await work(fixture, ["pages"]);
    assert.match(await storedText(fixture), /"expiresAtMs":\{"toString":null,"ms":\d+\}/);

    await work(fixture);
    assert.doesNotMatch(await storedText(fixture), /toString/);
  },
);

for (
  const { what, handler, outcome } of [
    {
      what: "reads a part's result",
      handler: resultsOfParts,
      outcome: { state: "failed", attempt: 3, error: "DecryptError" },
    },
    {
      what: "reads the results of the parts without an error",
      handler: async (_: unknown, ctx: JobContext) =>
        (await ctx.parts()).filter(({ error }) => !error).map(({ result }) => result),
      outcome: { state: "failed", attempt: 3, error: "DecryptError" },
    },
    {
      what: "only counts its parts",
      handler: async (_: unknown, ctx: JobContext) => (await ctx.parts()).length,
      outcome: { state: "done", attempt: 1, error: undefined },
    },
  ]
) {
  testMarked(
    `without the key, a parent that ${what} is ${outcome.state} at attempt ${outcome.attempt}`,
    async (fixture) => {
      fixture.jobs.handle(JOB, () => 1);
      const after = [{ message: JOB, data: MARKED, queue: "pages" }];
      const id = await fixture.jobs.publish(DOCUMENT, {}, { after });
      await work(fixture, ["pages"]);
      const keyless = fixture.client();
      keyless.jobs.handle(DOCUMENT, handler, { allowFailedParts: true });
      void keyless.bq.run();
      await fixture.clock.advance(100);
      const { state, attempt, error } = (await keyless.jobs.status(id))!;
      assert.deepEqual({ state, attempt, error: error?.name }, outcome);
    },
  );
}

for (const hook of ["publish", "handle"] as const) {
  test(`a result gets the customer's key that a wrapper of '${hook}' selects`, () =>
    withJobs({ concurrency: 2 }, async (fixture) => {
      const customer = new AsyncLocalStorage<string>();
      const inner = gdpr({ schemas, cipher: cipherOf(() => customer.getStore() ?? "shared") });
      const wrapped = (message: { data: { customer: string } }, next: never) =>
        customer.run(message.data.customer, () => inner[hook]!(message as never, next));
      fixture.bq.use({ ...inner, [hook]: wrapped });
      fixture.jobs.handle(JOB, async (data, ctx) => {
        Reflect.deleteProperty(data, "customer");
        await ctx.progress("started");
        await fixture.clock.sleep(1_000);
        return "sent";
      });
      for (const name of ["ada", "bob"]) {
        await fixture.jobs.publish(JOB, { ...MARKED, customer: name }, { messageId: name });
      }
      await work(fixture);

      const keys = (await storedText(fixture)).split("\n").map((record) =>
        Object.values<string>(JSON.parse(record).sealed).map((text) => text.split(":")[0])
      );
      assert.deepEqual(keys.toSorted(), [["ada", "ada"], ["bob", "bob"]]);
    }));
}

test("in a key service's outage, only the write is retried, and a watcher waits", () =>
  withJobs({}, async (fixture) => {
    const { jobs, clock } = fixture;
    const { encrypt, decrypt } = cipherOf();
    let isDown = false;
    const check = () => isDown ? Promise.reject(new DependencyError("down")) : undefined;
    const cipher: Cipher = {
      encrypt: (bytes) => check() ?? encrypt(bytes),
      decrypt: (ciphertext) => check() ?? decrypt(ciphertext),
    };
    fixture.bq.use(gdpr({ schemas, cipher }));
    let runs = 0;
    jobs.handle(JOB, () => (isDown = true, ++runs));
    const id = await jobs.publish(JOB, MARKED);
    await fixture.run(60_000);
    assert.notEqual((await jobs.status(id))?.state, "done");
    isDown = false;
    await clock.advance(60_000);

    isDown = true;
    await assert.rejects(jobs.status(id), { code: "dependency" });
    const result = jobs.result(id);
    await clock.advance(5_000);
    isDown = false;
    await clock.advance(1_000);
    assert.equal(await result, 1);
  }));

/** Returns a cipher that always encrypts, but whose decryption throws what `errorOf` returns. */
function failingToDecrypt(errorOf: () => Error | undefined): Cipher {
  const { encrypt, decrypt } = cipherOf();
  return {
    encrypt,
    decrypt(ciphertext) {
      const error = errorOf();
      if (error) throw error;
      return decrypt(ciphertext);
    },
  };
}

/** Runs a marked job that returns "sent". Returns its id, and a second client with `cipher`. */
async function finishJobForReader(fixture: Fixture, cipher: Cipher) {
  fixture.jobs.handle(JOB, async (_, ctx) => (await ctx.progress("step"), "sent"));
  const id = await fixture.jobs.publish(JOB, MARKED);
  await work(fixture);
  const { bq, jobs: reader } = fixture.client();
  bq.use(gdpr({ schemas, cipher }));
  return { id, reader };
}

testMarked("a reader that may only encrypt gets a locked result", async (fixture) => {
  const cipher = failingToDecrypt(() => new Error("access denied"));
  const { id, reader } = await finishJobForReader(fixture, cipher);

  const status = (await reader.status(id))!;
  const { state, result, progress, error } = status;
  assert.deepEqual(
    { state, result, progress, error: error?.name },
    { state: "done", result: undefined, progress: undefined, error: "DecryptError" },
  );
  assert.deepEqual(await Array.fromAsync(reader.watch(id)), [status]);
  await assert.rejects(reader.result(id), { name: "DecryptError", message: /permission/ });
});

for (
  const { what, error, hasDecrypted } of [
    { what: "a DependencyError", error: new DependencyError("down"), hasDecrypted: false },
    { what: "a network error", error: new Error("connect ECONNREFUSED"), hasDecrypted: false },
    { what: "any error after it has worked", error: new Error("internal"), hasDecrypted: true },
  ]
) {
  testMarked(`a reader waits if only decryption fails, with ${what}`, async (fixture) => {
    let isDown = false;
    const cipher = failingToDecrypt(() => isDown ? error : undefined);
    const { id, reader } = await finishJobForReader(fixture, cipher);
    if (hasDecrypted) await reader.status(id);

    isDown = true;
    await assert.rejects(reader.status(id), { code: "dependency" });
    const result = reader.result(id);
    await fixture.clock.advance(5_000);
    isDown = false;
    await fixture.clock.advance(1_000);
    assert.equal(await result, "sent");
  });
}

testMarked("a new reader reports an outage if encryption fails too", async (fixture) => {
  const fail = () => Promise.reject(new Error("internal"));
  const { id, reader } = await finishJobForReader(fixture, { encrypt: fail, decrypt: fail });
  await assert.rejects(reader.status(id), { code: "dependency" });
});

testMarked("a parent waits while its worker encrypts, but has never decrypted", async (fixture) => {
  let isDown = true;
  const cipher = failingToDecrypt(() => isDown ? new Error("internal") : undefined);
  const joiner = fixture.client({ queue: "joins", maxAttempts: 1 });
  joiner.bq.use(gdpr({ schemas, cipher }));
  joiner.jobs.handle(DOCUMENT, resultsOfParts);
  void joiner.bq.run();
  fixture.jobs.handle(JOB, () => "sent");
  const after = [{ message: JOB, data: MARKED, queue: "default" }];
  const id = await fixture.jobs.publish(DOCUMENT, {}, { queue: "joins", after });
  await fixture.run(60_000);

  isDown = false;
  await fixture.clock.advance(60_000);
  assert.deepEqual(await fixture.jobs.result(id), ["sent"]);
});

for (
  const { what, error, message } of [
    { what: "refuses the value", error: new NonRetriableError("no key"), message: /no key/ },
    { what: "may only decrypt", error: new Error("access denied"), message: /permission/ },
  ]
) {
  test(`if the cipher ${what}, a job is done without a result, and warns once`, () =>
    withJobs({}, async (fixture) => {
      const { encrypt, decrypt } = cipherOf();
      const cipher = { encrypt: () => Promise.reject(error), decrypt };
      fixture.bq.use(gdpr({ schemas, cipher, encrypt: false }));
      let runs = 0;
      fixture.jobs.handle(JOB, () => (runs++, EMAIL));
      const email = await encrypt(new TextEncoder().encode(JSON.stringify(EMAIL)));
      const ids = [
        await fixture.jobs.publish(JOB, { email }),
        await fixture.jobs.publish(JOB, { email }),
      ];
      await fixture.run(60_000);

      for (const id of ids) {
        await assert.rejects(fixture.jobs.result(id), { code: "invalid_data", message });
      }
      assert.equal(runs, 2);
      assert.doesNotMatch(await storedText(fixture), /ada@/);
      const warnings = fixture.seen.of("warning").filter(({ code }) => code === "resultIgnored");
      assert.equal(warnings.length, 1);
    }));
}

testMarked(
  "with encrypt: false, a job whose fields arrive in clear is stored in clear",
  async (fixture) => {
    fixture.jobs.handle(JOB, () => "sent");
    await fixture.jobs.publish(JOB, MARKED);
    await work(fixture);
    assert.match(await storedText(fixture), /"result":"sent"/);
  },
  { encrypt: false, acceptClear: true },
);

testMarked(
  "with acceptClear, a marked field that arrives in clear still encrypts the result",
  async (fixture) => {
    fixture.jobs.handle(JOB, ({ email }) => email);
    const id = await fixture.client().jobs.publish(JOB, MARKED);
    await work(fixture);
    assert.doesNotMatch(await storedText(fixture), /ada@/);
    assert.equal(await fixture.jobs.result(id), EMAIL);
  },
  { acceptClear: true },
);

testMarked("erase() removes the ciphertexts", async (fixture) => {
  fixture.jobs.handle(JOB, async (_, ctx) => (await ctx.progress("step"), "sent"));
  const id = await fixture.jobs.publish(JOB, MARKED);
  await work(fixture);
  await fixture.jobs.erase(id);
  assert.doesNotMatch(await storedText(fixture), /sealed|resultError/);
});

testMarked("a clear parent's result() quotes a marked part's error redacted", async (fixture) => {
  const { jobs } = fixture;
  const parent = "urn:babel:mailings:finish";
  jobs.handle(JOB, () => {
    throw new NonRetriableError(`no mailbox for ${EMAIL}`);
  });
  jobs.handle(parent, () => {});
  const id = await jobs.publish(parent, {}, { after: [{ message: JOB, data: MARKED }] });
  await work(fixture);

  await assert.rejects(jobs.result(id), { message: /The part's error: no mailbox for [^@]+$/ });
  assert.doesNotMatch(await storedText(fixture), /ada@/);
});
