/**
 * Runs the procedures in `docs/guides/gdpr.md` and `docs/operations/personal-data.md` on a real
 * Redis, using the code and commands on those pages.
 *
 * A _marked_ field has `x-gdpr-sensitive` in its schema, and a _clear_ field is unencrypted. In a
 * _rolling deploy_, two releases of a service run concurrently. `ADA` is the customer whose data is
 * copied or erased. `BOB`'s id begins with hers, and his data must be unaffected.
 *
 * @module
 * @level short
 */

import { BabelQueue, type JsonObject, NonRetriableError, type Plugin } from "@bq/core";
import { AesGcmCipher, type Cipher, DecryptError, gdpr, keyRing } from "@bq/core/gdpr";
import { Jobs } from "@bq/core/jobs";
import { mapProvider } from "@bq/core/schema";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import { readFileSync, rmSync } from "node:fs";
import { pathToFileURL } from "node:url";
import { root } from "../../tools/shell.ts";
import { assertExitCode, folderWith, folderWithConfig, type Ran, runBq } from "../cli/command.ts";
import { absentRedis, startRedis } from "../fixtures/brokers/mod.ts";
import { text } from "../fixtures/bytes.ts";
import { NO_COUNTS } from "../fixtures/client.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { withHttp } from "../fixtures/http.ts";

const GUIDE = "guides/gdpr";
const OPERATIONS_PAGE = "operations/personal-data";
const USER = "urn:babel:users:created";
const ADA = { customer: 4711, email: "ada@example.com", phone: "555 0100" };
const BOB = { customer: 47110, email: "bob@example.com", phone: "555 0101" };
const HOUR_MS = 3_600_000;
/** The CLI's exit code if `--reveal` lists a message that it cannot decrypt. */
const CANNOT_DECRYPT = 3;
const KEY = "01".repeat(32);
const NEW_KEY = "02".repeat(32);
const cipher = new AesGcmCipher(KEY);
const ignore = await absentRedis({ own: true });

/** Adds the plugins of one release of a service to its client. */
type Release = (bq: BabelQueue) => unknown;

function schemaMarking(fields: string[]) {
  return {
    properties: Object.fromEntries(fields.map((name) => [name, { "x-gdpr-sensitive": true }])),
  };
}

function providerMarking(...fields: string[]) {
  return mapProvider({ [USER]: schemaMarking(fields) });
}

function encryptingEmail(cipher: Cipher): Release {
  return (bq) => bq.use(gdpr({ schemas: providerMarking("email"), cipher }));
}

/** Returns the matches between a heading and the next one. */
function findInSection(page: string, heading: string, pattern: RegExp): RegExpMatchArray {
  const sections = readFileSync(`${root}docs/${page}.md`, "utf8").split(/^#+ /m);
  const matches = sections.find((section) => section.startsWith(`${heading}\n`))?.match(pattern);
  assert.ok(matches, `${page}.md has no ${pattern} under '${heading}'`);
  return matches;
}

const SAMPLE = /(?<=```ts ignore\n)[^]*?(?=```)/g;
const INLINE_PLUGIN = /(?<=`)gdpr\(.*?\)(?=`)/g;
const COMMAND_ARGUMENTS = /(?<=^(?:\$ )?bq ).*?(?= >|$)/gm;

/** Creates a release from a sample that has no type annotations. `names` replaces its imports. */
function releaseOf(sample: string, names: object): Release {
  const scope = { gdpr, mapProvider, USER, cipher, ...names };
  const run = new Function("bq", ...Object.keys(scope), sample.replace(/^import .*/gm, ""));
  return (bq) => run(bq, ...Object.values(scope));
}

async function importSample<Exports>(sample: string): Promise<Exports> {
  const folder = folderWith({ "sample.ts": sample });
  try {
    return await import(pathToFileURL(`${folder}/sample.ts`).href);
  } finally {
    rmSync(folder, { recursive: true });
  }
}

/** The instances of a service, and its operator's shell. */
class Service {
  readonly url: string;
  readonly #clients: BabelQueue[] = [];

  constructor(url: string) {
    this.url = url;
  }

  /** A message has one attempt, so that every failure shows as a dead letter. */
  start(release: Release, queue = "mail"): BabelQueue {
    const options = { queue, companion: true, deadLetter: true, maxAttempts: 1, onEvent() {} };
    const bq = new BabelQueue(redis(this.url), options);
    this.#clients.push(bq);
    release(bq);
    return bq;
  }

  /** Runs the commands of a section, with the cipher in their config. */
  async runSection(heading: string, cipher: Cipher, ...flags: string[]): Promise<Ran[]> {
    const cwd = folderWithConfig({ schemas: providerMarking("email"), cipher, outbox: false });
    const env = { BQ_URL: this.url, BQ_COMPANION: this.url };
    const results: Ran[] = [];
    for (const line of findInSection(OPERATIONS_PAGE, heading, COMMAND_ARGUMENTS)) {
      const words = line.split(" ").map((word) => word.replace(/^'(.*)'$/, "$1"));
      results.push(await runBq([...words, ...flags], { cwd, env }));
    }
    rmSync(cwd, { recursive: true });
    return results;
  }

  async close(): Promise<void> {
    await Promise.all(this.#clients.map((bq) => bq.close()));
  }
}

function testProcedure(name: string, body: (service: Service) => Promise<void>): void {
  test(`following the manual ${name}`, async () => {
    const server = await startRedis({ own: true });
    const service = new Service(server.url);
    try {
      await body(service);
    } finally {
      await service.close();
      await server.stop();
    }
  }, { ignore, timeoutMs: 120_000 });
}

async function peekBodies(
  bq: BabelQueue,
  queue: string,
): Promise<{ data: JsonObject; dead_letter?: { error: string } }[]> {
  return await Array.fromAsync(bq.peek(queue), ({ body }) => JSON.parse(text(body)));
}

/** Runs a worker until `body` has finished. */
async function withWorker(bq: BabelQueue, body: () => Promise<unknown>): Promise<void> {
  const stop = new AbortController();
  await Promise.all([bq.run({ signal: stop.signal }), body().finally(() => stop.abort())]);
}

/** A release of a rollout, and the personal fields that it publishes unencrypted. */
interface Step {
  readonly release: Release;
  readonly clear: string[];
}

/**
 * Runs each release alongside the next, and asserts that both can handle messages from both, with
 * the expected fields unencrypted. Each instance has its own queue, so that it gets both messages.
 */
async function assertRollsOut(service: Service, steps: Step[]): Promise<void> {
  for (let deploy = 1; deploy < steps.length; deploy++) {
    const instances = steps.slice(deploy - 1, deploy + 1).map(({ release, clear }, index) => {
      const queue = `deploy${deploy}-instance${index}`;
      return { bq: service.start(release, queue), queue, clear };
    });
    await Promise.all(instances.map(async ({ bq: worker, queue }) => {
      for (const { bq } of instances) await bq.publish(USER, ADA, { queue });
      const clear = (await peekBodies(worker, queue)).map(({ data }) =>
        (["email", "phone"] as const).filter((name) => data[name] === ADA[name])
      );
      const handled: unknown[] = [];
      worker.handle(USER, (user) => void handled.push(user));
      await worker.consume({ waitMs: 0 });
      assert.deepEqual(
        { queue, handled, clear },
        { queue, handled: [ADA, ADA], clear: instances.map((instance) => instance.clear) },
      );
    }));
  }
}

testProcedure("turns encryption on in rolling deploys", async (service) => {
  const [reading] = findInSection(
    GUIDE,
    "Turn encryption on while messages are queued",
    INLINE_PLUGIN,
  );
  const writing = reading.replace("encrypt: false", "");
  const strict = writing.replace("acceptClear: true", "acceptClear: false");
  const names = { schemas: providerMarking("email", "phone") };
  await assertRollsOut(service, [
    { release() {}, clear: ["email", "phone"] },
    { release: releaseOf(`bq.use(${reading})`, names), clear: ["email", "phone"] },
    { release: releaseOf(`bq.use(${writing})`, names), clear: [] },
    { release: releaseOf(`bq.use(${strict})`, names), clear: [] },
  ]);
});

testProcedure(
  "marks a second field in rolling deploys, and keeps the old field encrypted",
  async (service) => {
    const [twoPlugins] = findInSection(GUIDE, "Add a mark later", SAMPLE);
    const [writing] = findInSection(GUIDE, "Add a mark later", INLINE_PLUGIN);
    const strict = writing.replace("acceptClear: true", "acceptClear: false");
    const names = { schemas: providerMarking("email", "phone") };
    await assertRollsOut(service, [
      { release: encryptingEmail(cipher), clear: ["phone"] },
      { release: releaseOf(twoPlugins, { schemas: providerMarking("email") }), clear: ["phone"] },
      { release: releaseOf(`bq.use(${writing})`, names), clear: [] },
      { release: releaseOf(`bq.use(${strict})`, names), clear: [] },
    ]);
  },
);

const ring = (current: string) => keyRing({ current, keys: { old: KEY, new: NEW_KEY } });

testProcedure("rotates a key in rolling deploys", async (service) => {
  const ciphers = [cipher, ring("old"), ring("new"), new AesGcmCipher(NEW_KEY)];
  await assertRollsOut(
    service,
    ciphers.map((stepCipher) => ({ release: encryptingEmail(stepCipher), clear: ["phone"] })),
  );
});

testProcedure(
  "finds the messages, dead letters, timers and schedules that still need an old key",
  async (service) => {
    const exitCodes = async () => {
      const [timers, peek, dlq] = await service.runSection(
        "Retire an old key",
        new AesGcmCipher(NEW_KEY),
      );
      return { timers: timers?.code, peek: peek?.code, dlq: dlq?.code };
    };
    const oldRelease = service.start(encryptingEmail(cipher));
    const newRelease = service.start(encryptingEmail(ring("new")));
    newRelease.handle(USER, ({ customer }) => {
      if (customer === ADA.customer) throw new Error("no such mailbox");
    });

    // The old message comes after more messages than `peek` lists by default.
    for (let n = 0; n < 25; n++) await newRelease.publish(USER, BOB);
    await newRelease.publish(USER, BOB, { delayMs: HOUR_MS });
    await oldRelease.publish(USER, ADA);
    assert.deepEqual(await exitCodes(), { timers: 0, peek: CANNOT_DECRYPT, dlq: 0 });

    // The old message fails, and becomes a dead letter.
    await newRelease.consume({ waitMs: 0 });
    assert.deepEqual(await exitCodes(), { timers: 0, peek: 0, dlq: CANNOT_DECRYPT });

    // A delayed message is listed by both `timers list` and `peek`, until it is erased.
    await oldRelease.publish(USER, ADA, { delayMs: HOUR_MS });
    assert.deepEqual(await exitCodes(), {
      timers: CANNOT_DECRYPT,
      peek: CANNOT_DECRYPT,
      dlq: CANNOT_DECRYPT,
    });
    await service.runSection("Erase a customer", cipher, "--yes");
    assert.deepEqual(await exitCodes(), { timers: 0, peek: 0, dlq: 0 });

    // A schedule's next message keeps the old key, even after the new release declares it again.
    const tick = new Date(Date.now() + HOUR_MS);
    const rule = { nextRun: (from: Date) => from < tick ? tick : null };
    await oldRelease.schedule("digest", rule, USER, ADA);
    await oldRelease.close();
    await newRelease.schedule("digest", rule, USER, ADA);
    assert.deepEqual(await exitCodes(), { timers: CANNOT_DECRYPT, peek: CANNOT_DECRYPT, dlq: 0 });
  },
);

testProcedure("copies the data of one customer only", async (service) => {
  const bq = service.start(encryptingEmail(cipher));
  for (const user of [ADA, BOB]) {
    for (let n = 0; n < 25; n++) await bq.publish(USER, user);
    await bq.publish(USER, user, { delayMs: HOUR_MS });
  }
  const [copy] = await service.runSection("Copy a customer's data", cipher);
  const copied = copy!.stdout.trim().split("\n").map((line) => JSON.parse(line).data);
  // Ada has 25 ready messages and one delayed message.
  assert.deepEqual(copied, Array(26).fill(ADA));
});

testProcedure("erases a customer's failed, waiting and delayed jobs", async (service) => {
  const bq = service.start(encryptingEmail(cipher));
  const jobs = new Jobs(bq);
  jobs.handle(USER, ({ phone, fails }) => {
    if (fails) throw new Error(`cannot call ${phone}`);
    return { phone };
  });
  const bobsJob = await jobs.publish(USER, BOB);
  const ids = [await jobs.publish(USER, { ...ADA, fails: true })];
  await bq.consume({ waitMs: 0 });
  ids.push(await jobs.publish(USER, ADA));
  ids.push(await jobs.publish(USER, ADA, { delayMs: HOUR_MS }));
  const countPersonalData = async () => {
    const statuses = await Promise.all(ids.map((id) => jobs.status(id)));
    const { ready, delayed } = await bq.size();
    const records = statuses.filter((status) => JSON.stringify(status).includes(ADA.phone)).length;
    return { records, ready, delayed, dead: (await peekBodies(bq, "mail.dlq")).length };
  };
  // The failed job's record has the phone number in its error.
  assert.deepEqual(await countPersonalData(), { records: 1, ready: 1, delayed: 1, dead: 1 });

  const [erasure] = await service.runSection("Erase a customer", cipher, "--yes");
  // Nothing shows that the finished job is Bob's, so its expiry is reported.
  assert.match(assertExitCode(erasure!).stdout, /apart from finished jobs[^]*expires at/);
  assert.deepEqual(await countPersonalData(), { records: 0, ready: 0, delayed: 0, dead: 0 });
  assert.deepEqual(await jobs.result(bobsJob), { phone: BOB.phone });
});

testProcedure("needs the old key for a job's result after a rotation", async (service) => {
  const bq = service.start(encryptingEmail(cipher));
  const jobs = new Jobs(bq);
  jobs.handle(USER, () => "a summary");
  const id = await jobs.publish(USER, ADA);
  await bq.consume({ waitMs: 0 });
  const readWith = (cipher: Cipher) => new Jobs(service.start(encryptingEmail(cipher))).result(id);
  assert.equal(await readWith(ring("new")), "a summary");
  await assert.rejects(readWith(new AesGcmCipher(NEW_KEY)), DecryptError);
});

/** A client with the page's cipher, and the state of its key service. */
interface CustomerKeys {
  readonly bq: BabelQueue;
  readonly plugin: Plugin;
  readonly keys: Map<number, string>;
  /** Responses that the key service returns before it serves keys again. */
  readonly faults: Response[];
}

function testWithCustomerKeys(
  name: string,
  body: (given: CustomerKeys, service: Service) => Promise<void>,
): void {
  testProcedure(name, async (service) => {
    const keys = new Map([[ADA.customer, "03".repeat(32)], [BOB.customer, "04".repeat(32)]]);
    const faults: Response[] = [];
    const reply = (request: Request): Response => {
      const key = keys.get(Number(new URL(request.url).searchParams.get("customer")));
      return faults.shift() ?? new Response(key, { status: key ? 200 : 404 });
    };
    await withHttp(reply, async (url) => {
      const [file, plugins] = findInSection(OPERATIONS_PAGE, "A key for each customer", SAMPLE);
      const env = JSON.stringify({ QUEUE_KEY: KEY, KEY_SERVICE: url });
      const exported = await importSample<object>(
        file.replace(/^import \{ env \}.*/m, `const env = ${env};`),
      );
      const untyped = plugins!.replace(": typeof inner", "").replace("!(", "(");
      const release = releaseOf(`${untyped} return encryption;`, {
        ...exported,
        schemas: providerMarking("email"),
      });
      const bq = service.start(() => {});
      await body({ bq, plugin: release(bq) as Plugin, keys, faults }, service);
    });
  });
}

testWithCustomerKeys(
  "deletes one customer's key, so that only their message is dead-lettered",
  async ({ bq, keys }, service) => {
    const guest = { email: "guest@example.com" };
    await Promise.all([ADA, BOB, guest].map((user) => bq.publish(USER, user)));
    const earlier = { ...BOB, email: "earlier@example.com" };
    await service.start(encryptingEmail(cipher)).publish(USER, earlier);
    keys.delete(ADA.customer);

    const handled = new Set<unknown>();
    bq.handle(USER, (user) => void handled.add(user));
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(handled, new Set([BOB, guest, earlier]));
    const [dead] = await peekBodies(bq, "mail.dlq");
    assert.match(String(dead?.data.email), /^4711:[\w+/=]{40,}$/);
    assert.match(
      String(dead?.dead_letter?.error),
      /Cannot decrypt 'email': the customer has no key/,
    );
  },
);

testWithCustomerKeys(
  "fails a handler that publishes for a deleted key, without a stall",
  async ({ bq, keys }) => {
    keys.delete(ADA.customer);
    await assert.rejects(bq.publish(USER, ADA), NonRetriableError);
    let handlerCalls = 0;
    bq.handle(USER, () => {
      handlerCalls++;
      return bq.publish(USER, ADA);
    });
    await bq.publish(USER, BOB);
    const counts = await bq.consume({ waitMs: 0 });
    // A worker that mistook the error for an outage would requeue or rerun the message.
    assert.deepEqual(counts, { ...NO_COUNTS, failed: 1, deadLettered: 1 });
    assert.equal(handlerCalls, 1);
    const [dead] = await peekBodies(bq, "mail.dlq");
    assert.match(String(dead?.dead_letter?.error), /the customer has no key/);
  },
);

testWithCustomerKeys(
  "keeps the customer's key when a dead letter is edited",
  async ({ bq, plugin }, { url }) => {
    await bq.publish(USER, ADA, { queue: "mail.dlq" });
    const cwd = folderWithConfig({ url, plugins: [plugin] });
    await runBq("dlq edit mail.dlq --to mail --set language=en --yes".split(" "), { cwd });
    const [edited] = await peekBodies(bq, "mail");
    assert.match(String(edited?.data.email), /^4711:/);
  },
);

testWithCustomerKeys(
  "uses no attempt while the key service fails or hangs",
  async ({ bq, faults }) => {
    await bq.publish(USER, ADA);
    const endless = new Response(new ReadableStream());
    faults.push(new Response("", { status: 500 }), new Response("<html>"), endless);
    const handled: unknown[] = [];
    bq.handle(USER, (user) => void handled.push(user));
    await withWorker(bq, () => eventually(() => handled.length > 0, { timeoutMs: 60_000 }));
    assert.deepEqual({ handled, faults }, { handled: [ADA], faults: [] });
  },
);

testWithCustomerKeys(
  "deletes one customer's key, so that only their job's result is unreadable",
  async ({ bq, keys }) => {
    const jobs = new Jobs(bq);
    jobs.handle(USER, ({ email }) => ({ email }));
    const adasJob = await jobs.publish(USER, ADA);
    const bobsJob = await jobs.publish(USER, BOB);
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(await jobs.result(adasJob), { email: ADA.email });

    keys.delete(ADA.customer);
    await assert.rejects(jobs.result(adasJob), DecryptError);
    assert.deepEqual(await jobs.result(bobsJob), { email: BOB.email });
  },
);
