/**
 * Tests `bq jobs retry` (`cli/commands/jobs_retry.ts`) and the inspector's retry pages
 * (`cli/inspector/views/job_retry.ts`). `planRetryJobs` has its own tests.
 *
 * A retry redrives a failed job's dead letter. Every test starts with the failed job `may` on
 * `orders`. A _parent_ is a job that waits for other jobs, its _parts_. Job records are in the
 * _companion_ store, whose location `bq` _guesses_ if the config names none.
 *
 * Exit codes: 1 failed or declined, 2 usage error, 3 partly done.
 *
 * @module
 * @level short
 */

import { BabelQueue, memory, MemoryStore } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import type { Transport } from "@bq/core/transport";
import assert from "node:assert/strict";
import { eventually } from "../fixtures/harness.ts";
import {
  assertExitCode,
  folderWithConfig,
  type Ran,
  runBq,
  type Surroundings,
  valuesIn,
} from "./command.ts";
import {
  linksTo,
  linkTo,
  memoryTransportWith,
  test,
  visibleText,
  Visit,
} from "./inspector/site.ts";
import { ORDER } from "./shop.ts";

/** An application whose jobs always fail, and its tools: the `bq` command and the inspector. */
class RetryFixture {
  /** The only queues that the tools may open. */
  queues: string[] | undefined;
  /** If true, the broker can only browse messages by receiving them. */
  browsingReceives = false;
  listsQueues = true;
  /** If false, the command guesses a companion, which has no job records. */
  namesCompanion = true;
  /** How often a tool has browsed. */
  peekCalls = 0;
  readonly #store: MemoryStore = new MemoryStore();
  readonly #records: MemoryCompanionStore = new MemoryCompanionStore();
  readonly worker: BabelQueue = new BabelQueue(memory({ store: this.#store }), {
    queue: "orders",
    maxAttempts: 1,
    deadLetter: true,
    companion: defineCompanion(this.#records),
    onEvent(): void {},
  });
  readonly jobs: Jobs = new Jobs(this.worker).handle(ORDER, () => {
    throw new Error("no stock");
  });

  /** Publishes a job, and consumes until it has failed. `partOn` adds a part on that queue. */
  async failJob(id: string, { queue = "orders", partOn = "" } = {}): Promise<void> {
    const parts = partOn ? { after: [{ message: ORDER, data: {}, queue: partOn }] } : {};
    await this.jobs.publish(ORDER, {}, { messageId: id, queue, ...parts });
    await eventually(async () => {
      if (partOn) await this.worker.consume({ queue: partOn, waitMs: 0 });
      await this.worker.consume({ queue, waitMs: 0 });
      return await this.stateOf(id) === "failed";
    });
  }

  async stateOf(id: string): Promise<string | undefined> {
    return (await this.jobs.status(id))?.state;
  }

  bq(line: string, given: Surroundings = {}): Promise<Ran> {
    const cwd = folderWithConfig({
      transport: () => this.#transport(),
      options: this.namesCompanion ? { companion: defineCompanion(this.#records) } : {},
      ...(this.queues && { queues: this.queues }),
    });
    return runBq(line.split(" "), { cwd, ...given });
  }

  inspector({ write = true } = {}): Visit {
    const options = { write, ...(this.queues && { queues: this.queues }) };
    return new Visit(options, this.#transport(), { companion: defineCompanion(this.#records) });
  }

  #transport(): Transport {
    return memoryTransportWith((inner) => ({
      capabilities: { ...inner.capabilities, peekReceives: this.browsingReceives },
      ...(!this.listsQueues && { queues: undefined }),
      peek: (...args: Parameters<NonNullable<Transport["peek"]>>) => {
        this.peekCalls++;
        return inner.peek!(...args);
      },
    }), memory({ store: this.#store }));
  }
}

/** Registers a test that starts with the failed job `may` on `orders`. */
function retryTest(name: string, run: (app: RetryFixture) => Promise<void>): void {
  test(name, async () => {
    const app = new RetryFixture();
    await app.failJob("may").then(() => run(app)).finally(() => app.worker.close());
  });
}

retryTest("jobs retry shows its plan, and retries only after confirmation", async (app) => {
  assertExitCode(await app.bq("jobs retry may"), 2);
  assertExitCode(await app.bq("jobs retry may", { columns: 100, stdin: "n\n" }), 1);
  assert.match(
    assertExitCode(await app.bq("jobs retry may --dry-run")).stdout,
    /^Plan: retry 1 job /,
  );
  assert.equal(await app.stateOf("may"), "failed");

  const confirmed = assertExitCode(await app.bq("jobs retry may", { columns: 100, stdin: "y\n" }));
  assert.match(confirmed.stderr, /Retry 1 job\?/);
  assert.equal(confirmed.stdout, "Retried 1 of 1 job.\n");
  assert.equal(await app.stateOf("may"), "waiting");
});

retryTest(
  "jobs retry selects jobs by --urn and --queue, and reports the action 'retry'",
  async (app) => {
    await app.failJob("letter", { queue: "mail" });
    const none = assertExitCode(await app.bq("jobs retry --urn other:* --yes"));
    assert.match(none.stderr, /No matching dead letters/);
    const ran = await app.bq("jobs retry --urn orders:* --queue mail --rate 1000 --yes --json");
    const [{ action, done, targets }] = valuesIn(assertExitCode(ran));
    assert.deepEqual({ action, done, targets }, { action: "retry", done: 1, targets: { mail: 1 } });
    assert.equal(await app.stateOf("may"), "failed");
  },
);

// Commands are split at spaces, so a trailing space passes an empty id.
const INVALID_SELECTIONS = [
  { what: "no selection", selection: "" },
  { what: "an empty id", selection: " " },
  { what: "an empty --urn", selection: " --urn=" },
  { what: "an empty --queue", selection: " --queue=" },
  { what: "a queue and an empty id", selection: " --queue orders " },
];

for (const { what, selection } of INVALID_SELECTIONS) {
  retryTest(`jobs retry with ${what} is a usage error, and retries nothing`, async (app) => {
    const { stderr } = assertExitCode(await app.bq(`jobs retry --yes${selection}`), 2);
    assert.match(stderr, /Cannot retry/);
    assert.equal(await app.stateOf("may"), "failed");
  });
}

retryTest("retrying an id that has no dead letter warns, and exits with 1", async (app) => {
  assertExitCode(await app.bq("dlq drop orders.dlq --yes"));
  for (const flag of ["--yes", "--dry-run"]) {
    assert.match(
      assertExitCode(await app.bq(`jobs retry may ${flag}`), 1).stderr,
      /has no dead letter/,
    );
  }
  assert.match(
    assertExitCode(await app.bq("jobs retry typo --yes"), 1).stderr,
    /has the id 'typo'/,
  );
  assert.match(
    visibleText(await app.inspector().post("/retry?id=may")),
    /no dead letter.* Nothing to do/,
  );
  assert.equal(await app.stateOf("may"), "failed");
});

retryTest(
  "if a job has no record, jobs retry suggests --companion only for a guessed companion",
  async (app) => {
    assert.doesNotMatch((await app.bq("jobs retry typo --dry-run")).stderr, /--companion/);
    app.namesCompanion = false;
    for (const selection of ["may", "--queue orders"]) {
      const { stderr } = assertExitCode(await app.bq(`jobs retry ${selection} --dry-run`));
      assert.match(stderr, /elsewhere, bq cannot see .* In that case, pass --companion/);
    }
  },
);

retryTest(
  "jobs retry explains skipped dead letters, and exits with 3, or with 1 if it skips all",
  async (app) => {
    // The job fails again, so it has two dead letters. Only the newer one is retried.
    await app.failJob("may");
    const skipReason = /older \(the job has since failed again/;
    assert.match(visibleText(await app.inspector().post("/retry?id=may")), skipReason);
    assert.match(assertExitCode(await app.bq("jobs retry may --yes"), 3).stderr, skipReason);

    // The older dead letter remains, but its job is now waiting.
    assert.match(
      assertExitCode(await app.bq("jobs retry may --yes"), 1).stderr,
      /1 skipped: waiting \(/,
    );
  },
);

retryTest(
  "a job cannot be retried if it or one of its parts is outside the allowed queues",
  async (app) => {
    await app.failJob("letter", { queue: "mail" });
    await app.failJob("parent", { partOn: "mail" });
    app.queues = ["orders"];
    assertExitCode(await app.bq("jobs retry letter --yes"), 1);
    assertExitCode(await app.bq("jobs retry --queue mail --yes"), 2);
    assertExitCode(await app.bq("jobs retry parent --yes"), 2);
    assert.match(
      assertExitCode(await app.bq("jobs retry --urn * --yes"), 3).stderr,
      /partsElsewhere \(/,
    );
    assert.equal((await app.inspector().post("/retry?id=letter")).status, 404);
    assert.equal((await app.inspector().post("/retry?id=parent")).status, 400);
    // The dead letters of the job `letter` and of the parent's part are untouched.
    assert.equal((await app.worker.size("mail.dlq")).ready, 2);
    assert.equal(await app.stateOf("parent"), "failed");
  },
);

retryTest(
  "if browsing receives messages, the command and the inspector browse only after consent",
  async (app) => {
    app.browsingReceives = true;
    assert.match(
      assertExitCode(await app.bq("jobs retry may --dry-run"), 2).stderr,
      /pass --receive/,
    );
    const visit = app.inspector();
    const page = await visit.get("/jobs?id=may");
    assert.match(page.text, /href="\/retry\?id=may"/);
    const consentPage = await visit.get(linkTo("retry", page));
    assert.match(visibleText(consentPage), /browsing requires receiving the messages/);
    assert.equal(app.peekCalls, 0);

    assert.match(visibleText(await visit.post(linkTo("retry", consentPage))), /Retry 1 job/);
    assert.match(
      assertExitCode(await app.bq("jobs retry may --dry-run --receive")).stdout,
      /retry 1 job/,
    );
  },
);

retryTest("a read-only inspector has no retry link, and rejects a retry with 403", async (app) => {
  const visit = app.inspector({ write: false });
  assert.deepEqual(linksTo("retry", await visit.get("/jobs?id=may")), []);
  assert.equal((await visit.get("/retry?id=may")).status, 403);
  assert.equal((await visit.post("/retry?id=may")).status, 403);
});

retryTest("the inspector rejects a retry from another origin with 403", async (app) => {
  const crossOrigin = { method: "POST", headers: { origin: "http://other.test" } };
  assert.equal((await app.inspector().get("/retry?id=may", crossOrigin)).status, 403);
});

retryTest("a parent's retry plan counts its failed part, and offers no redrive", async (app) => {
  await app.failJob("parent", { partOn: "mail" });
  const visit = app.inspector();
  const plan = await visit.post(linkTo("retry", await visit.get("/jobs?id=parent")));
  assert.match(visibleText(plan), /Retry 2 jobs/);
  assert.deepEqual(linksTo("plan", plan), []);
  const deadLetterPages = await Promise.all(
    linksTo("message", plan).map((link) => visit.get(link)),
  );
  assert.deepEqual(deadLetterPages.map(({ status }) => status), [200]);
});

retryTest("jobs retry accepts --where and --max, but not together with an id", async (app) => {
  for (const id of ["june", "july"]) await app.failJob(id);
  for (const option of ["--where error~stock", "--max 1"]) {
    assert.match(
      assertExitCode(await app.bq(`jobs retry may ${option} --yes`), 2).stderr,
      /a job id cannot be combined with/,
    );
  }
  const { stdout } = assertExitCode(await app.bq("jobs retry --where id:ju* --max 1 --yes"));
  assert.equal(stdout, "Retried 1 of 1 job.\n");
  assert.equal(await app.stateOf("june"), "waiting");
});

retryTest(
  "if the broker cannot list queues, jobs retry suggests --queue instead of reporting no matches",
  async (app) => {
    app.listsQueues = false;
    // The guessed companion has no records, as if they had expired.
    app.namesCompanion = false;
    const { stderr } = assertExitCode(await app.bq("jobs retry --urn orders:* --yes"));
    assert.match(stderr, /cannot list queues.*keepFailedMs.*--queue/);
    assert.doesNotMatch(stderr, /No matching dead letters/);
    const named = assertExitCode(await app.bq("jobs retry --queue orders --yes"), 1);
    assert.match(named.stderr, /1 skipped: noRecord .*keepFailedMs/);
  },
);

for (const command of ["jobs retry may", "dlq redrive orders.dlq"]) {
  retryTest(`'${command}' warns only once that browsing receives messages`, async (app) => {
    app.browsingReceives = true;
    const { stdout, stderr } = assertExitCode(await app.bq(`${command} --dry-run --receive`));
    assert.equal((stdout + stderr).match(/browsing receives/g)?.length, 1, stdout + stderr);
  });
}

retryTest(
  "'Retry all' plans the jobs of every allowed queue, and links to their dead letters",
  async (app) => {
    await app.failJob("letter", { queue: "mail" });
    await app.failJob("hidden", { queue: "payroll" });
    app.queues = ["orders", "mail"];
    const visit = app.inspector();
    const plan = await visit.post(linkTo("retry", await visit.get("/jobs?state=failed")));
    assert.match(visibleText(plan), /Retry 2 jobs/);
    const deadLetterPages = await Promise.all(
      linksTo("message", plan).map((link) => visit.get(link)),
    );
    assert.deepEqual(deadLetterPages.map(({ status }) => status), [200, 200]);
  },
);

retryTest(
  "a read-only inspector has no 'Retry all' link, and rejects the request with 403",
  async (app) => {
    await app.failJob("june");
    const reader = app.inspector({ write: false });
    assert.deepEqual(linksTo("retry", await reader.get("/jobs?state=failed")), []);
    assert.equal((await reader.post("/retry?all=true")).status, 403);
  },
);

retryTest("a retry request selects all jobs only if it has all=true and no id", async (app) => {
  await app.failJob("june");
  const visit = app.inspector();
  assert.match(visibleText(await visit.post("/retry?id=may&all=true&urn=*")), /Retry 1 job/);
  for (const path of ["/retry", "/retry?id=&all=true"]) {
    const { status } = await visit.post(path);
    assert.equal(status, 400, `${path} returned ${status}`);
  }
});

retryTest(
  "if browsing receives messages, 'Retry all' asks for consent and keeps its URN filter",
  async (app) => {
    app.browsingReceives = true;
    const visit = app.inspector();
    const consentPage = await visit.get(
      linkTo("retry", await visit.get("/jobs?state=failed&urn=orders:*")),
    );
    assert.equal(app.peekCalls, 0);
    assert.match(
      visibleText(await visit.post(linkTo("retry", consentPage))),
      /Retry 1 job.*URN orders:\*/,
    );
  },
);
