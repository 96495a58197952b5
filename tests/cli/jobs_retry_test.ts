/**
 * Tests the command and the pages that retry failed jobs. The plan has its own tests.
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

/** Jobs that always fail, and the tools that support has for them. */
class Desk {
  /** The only queues that the tools may open. */
  queues: string[] | undefined;
  browsingReceives = false;
  listsQueues = true;
  namesCompanion = true;
  /** How often a tool has browsed. */
  looks = 0;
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

  /** Publishes a job, and works until it has failed. */
  async fail(id: string, { queue = "orders", partOn = "" } = {}): Promise<void> {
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

  visit({ write = true } = {}): Visit {
    const options = { write, ...(this.queues && { queues: this.queues }) };
    return new Visit(options, this.#transport(), { companion: defineCompanion(this.#records) });
  }

  #transport(): Transport {
    return memoryTransportWith((inner) => ({
      capabilities: { ...inner.capabilities, peekReceives: this.browsingReceives },
      ...(!this.listsQueues && { queues: undefined }),
      peek: (...args: Parameters<NonNullable<Transport["peek"]>>) => {
        this.looks++;
        return inner.peek!(...args);
      },
    }), memory({ store: this.#store }));
  }
}

/** A test that begins with the failed job `may` on `orders`. */
function deskTest(name: string, run: (desk: Desk) => Promise<void>): void {
  test(name, async () => {
    const desk = new Desk();
    await desk.fail("may").then(() => run(desk)).finally(() => desk.worker.close());
  });
}

deskTest("the command shows its plan and asks before it retries", async (desk) => {
  assertExitCode(await desk.bq("jobs retry may"), 2);
  assertExitCode(await desk.bq("jobs retry may", { columns: 100, stdin: "n\n" }), 1);
  assert.match(
    assertExitCode(await desk.bq("jobs retry may --dry-run")).stdout,
    /^Plan: retry 1 job /,
  );
  assert.equal(await desk.stateOf("may"), "failed");

  const agreed = assertExitCode(await desk.bq("jobs retry may", { columns: 100, stdin: "y\n" }));
  assert.match(agreed.stderr, /Retry 1 job\?/);
  assert.equal(agreed.stdout, "Retried 1 of 1 job.\n");
  assert.equal(await desk.stateOf("may"), "waiting");
});

deskTest("the command selects by URN and queue, and its action is retry", async (desk) => {
  await desk.fail("letter", { queue: "mail" });
  const none = assertExitCode(await desk.bq("jobs retry --urn other:* --yes"));
  assert.match(none.stderr, /No matching dead letters/);
  const ran = await desk.bq("jobs retry --urn orders:* --queue mail --rate 1000 --yes --json");
  const [{ action, done, targets }] = valuesIn(assertExitCode(ran));
  assert.deepEqual({ action, done, targets }, { action: "retry", done: 1, targets: { mail: 1 } });
  assert.equal(await desk.stateOf("may"), "failed");
});

deskTest("the command refuses a missing or empty selection", async (desk) => {
  for (const selection of ["", " ", " --urn=", " --queue=", " --queue orders "]) {
    assert.match(
      assertExitCode(await desk.bq(`jobs retry --yes${selection}`), 2).stderr,
      /Cannot retry/,
    );
  }
  assert.equal(await desk.stateOf("may"), "failed");
});

deskTest("an id without a dead letter gets a warning, and exit code 1", async (desk) => {
  assertExitCode(await desk.bq("dlq drop orders.dlq --yes"));
  for (const flag of ["--yes", "--dry-run"]) {
    assert.match(
      assertExitCode(await desk.bq(`jobs retry may ${flag}`), 1).stderr,
      /has no dead letter/,
    );
  }
  assert.match(
    assertExitCode(await desk.bq("jobs retry typo --yes"), 1).stderr,
    /has the id 'typo'/,
  );
  assert.match(
    visibleText(await desk.visit().post("/retry?id=may")),
    /no dead letter.* Nothing to do/,
  );
  assert.equal(await desk.stateOf("may"), "failed");
});

deskTest("a record that a guessed companion lacks may be in another one", async (desk) => {
  assert.doesNotMatch((await desk.bq("jobs retry typo --dry-run")).stderr, /--companion/);
  desk.namesCompanion = false;
  for (const selection of ["may", "--queue orders"]) {
    const { stderr } = assertExitCode(await desk.bq(`jobs retry ${selection} --dry-run`));
    assert.match(stderr, /elsewhere, bq cannot see .* In that case, pass --companion/);
  }
});

deskTest("skipped dead letters are explained, with the exit codes of a redrive", async (desk) => {
  await desk.fail("may");
  const older = /older \(the job has since failed again/;
  assert.match(visibleText(await desk.visit().post("/retry?id=may")), older);
  assert.match(assertExitCode(await desk.bq("jobs retry may --yes"), 3).stderr, older);
  assert.match(
    assertExitCode(await desk.bq("jobs retry may --yes"), 1).stderr,
    /1 skipped: waiting \(/,
  );
});

deskTest("neither the command nor the page reaches beyond its queues", async (desk) => {
  await desk.fail("letter", { queue: "mail" });
  await desk.fail("parent", { partOn: "mail" });
  desk.queues = ["orders"];
  assertExitCode(await desk.bq("jobs retry letter --yes"), 1);
  assertExitCode(await desk.bq("jobs retry --queue mail --yes"), 2);
  assertExitCode(await desk.bq("jobs retry parent --yes"), 2);
  assert.match(
    assertExitCode(await desk.bq("jobs retry --urn * --yes"), 3).stderr,
    /partsElsewhere \(/,
  );
  assert.equal((await desk.visit().post("/retry?id=letter")).status, 404);
  assert.equal((await desk.visit().post("/retry?id=parent")).status, 400);
  assert.equal((await desk.worker.size("mail.dlq")).ready, 2);
  assert.equal(await desk.stateOf("parent"), "failed");
});

deskTest("where browsing receives, the command and the page ask first", async (desk) => {
  desk.browsingReceives = true;
  assert.match(
    assertExitCode(await desk.bq("jobs retry may --dry-run"), 2).stderr,
    /pass --receive/,
  );
  const visit = desk.visit();
  const page = await visit.get("/jobs?id=may");
  assert.match(page.text, /href="\/retry\?id=may"/);
  const question = await visit.get(linkTo("retry", page));
  assert.match(visibleText(question), /browsing requires receiving the messages/);
  assert.equal(desk.looks, 0);

  assert.match(visibleText(await visit.post(linkTo("retry", question))), /Retry 1 job/);
  assert.match(
    assertExitCode(await desk.bq("jobs retry may --dry-run --receive")).stdout,
    /retry 1 job/,
  );
});

deskTest("a read-only inspector and a request from another site cannot retry", async (desk) => {
  const visit = desk.visit({ write: false });
  assert.deepEqual(linksTo("retry", await visit.get("/jobs?id=may")), []);
  assert.equal((await visit.get("/retry?id=may")).status, 403);
  assert.equal((await visit.post("/retry?id=may")).status, 403);
  const foreign = { method: "POST", headers: { origin: "http://other.test" } };
  assert.equal((await desk.visit().get("/retry?id=may", foreign)).status, 403);
});

deskTest("the plan of a parent counts its failed parts, and offers no redrive", async (desk) => {
  await desk.fail("parent", { partOn: "mail" });
  const visit = desk.visit();
  const plan = await visit.post(linkTo("retry", await visit.get("/jobs?id=parent")));
  assert.match(visibleText(plan), /Retry 2 jobs/);
  assert.deepEqual(linksTo("plan", plan), []);
  const letters = await Promise.all(linksTo("message", plan).map((link) => visit.get(link)));
  assert.deepEqual(letters.map(({ status }) => status), [200]);
});

deskTest("the command takes a filter and a maximum, but not with an id", async (desk) => {
  for (const id of ["june", "july"]) await desk.fail(id);
  for (const option of ["--where error~stock", "--max 1"]) {
    assert.match(
      assertExitCode(await desk.bq(`jobs retry may ${option} --yes`), 2).stderr,
      /a job id cannot be combined with/,
    );
  }
  const { stdout } = assertExitCode(await desk.bq("jobs retry --where id:ju* --max 1 --yes"));
  assert.deepEqual({ stdout, june: await desk.stateOf("june") }, {
    stdout: "Retried 1 of 1 job.\n",
    june: "waiting",
  });
});

deskTest("the command does not deny dead letters on a queue that it has not read", async (desk) => {
  desk.listsQueues = false;
  // The guessed companion has no records, as if they had expired.
  desk.namesCompanion = false;
  const { stderr } = assertExitCode(await desk.bq("jobs retry --urn orders:* --yes"));
  assert.match(stderr, /cannot list queues.*keepFailedMs.*--queue/);
  assert.doesNotMatch(stderr, /No matching dead letters/);
  const named = assertExitCode(await desk.bq("jobs retry --queue orders --yes"), 1);
  assert.match(named.stderr, /1 skipped: noRecord .*keepFailedMs/);
});

deskTest("a retry and a redrive print the cost of browsing once", async (desk) => {
  desk.browsingReceives = true;
  for (const command of ["jobs retry may", "dlq redrive orders.dlq"]) {
    const { stdout, stderr } = assertExitCode(await desk.bq(`${command} --dry-run --receive`));
    assert.equal((stdout + stderr).match(/browsing receives/g)?.length, 1);
  }
});

deskTest(
  "Retry all plans the jobs of every allowed queue, and links to their letters",
  async (desk) => {
    await desk.fail("letter", { queue: "mail" });
    await desk.fail("hidden", { queue: "payroll" });
    desk.queues = ["orders", "mail"];
    const visit = desk.visit();
    const plan = await visit.post(linkTo("retry", await visit.get("/jobs?state=failed")));
    assert.match(visibleText(plan), /Retry 2 jobs/);
    const letters = await Promise.all(linksTo("message", plan).map((link) => visit.get(link)));
    assert.deepEqual(letters.map(({ status }) => status), [200, 200]);
  },
);

deskTest("Retry all needs write access, and never widens a request with an id", async (desk) => {
  await desk.fail("june");
  const reader = desk.visit({ write: false });
  assert.deepEqual(linksTo("retry", await reader.get("/jobs?state=failed")), []);
  assert.equal((await reader.post("/retry?all=true")).status, 403);
  const visit = desk.visit();
  assert.match(visibleText(await visit.post("/retry?id=may&all=true&urn=*")), /Retry 1 job/);
  for (const path of ["/retry", "/retry?id=&all=true"]) {
    assert.equal((await visit.post(path)).status, 400);
  }
});

deskTest("where browsing receives, Retry all asks first and keeps its URN", async (desk) => {
  desk.browsingReceives = true;
  const visit = desk.visit();
  const question = await visit.get(
    linkTo("retry", await visit.get("/jobs?state=failed&urn=orders:*")),
  );
  assert.equal(desk.looks, 0);
  assert.match(
    visibleText(await visit.post(linkTo("retry", question))),
    /Retry 1 job.*URN orders:\*/,
  );
});
