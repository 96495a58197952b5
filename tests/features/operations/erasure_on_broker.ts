/**
 * Shared tests that run `bq erase` (`features/operations/changing/erase/`) on one broker. Each transport's
 * tests call them with their own harness.
 *
 * `ADA` is the customer who is erased, and `BOB`'s id begins with hers. Each message has a `label`
 * that starts with its customer's name. A _gap_ is a place that the erasure could not see or clean.
 *
 * @module
 */

import assert from "node:assert/strict";
import { BabelQueue, type BabelQueueOptions } from "@bq/core";
import { memoryCompanion } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { type ErasureReport, planErase, search, searchTimers, stats } from "@bq/core/operations";
import type { TransportHarness } from "@bq/core/testing";
import type { Transport } from "@bq/core/transport";
import { assertExitCode, folderWithConfig, runBq, valuesIn } from "../../cli/command.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const MAIL = "urn:babel:mail:send";
const EXPORT = "urn:babel:exports:build";
const ADA = 4711;
const BOB = 47110;
const TEN_MINUTES_MS = 600_000;
const WAIT = { timeoutMs: 90_000 };

/** What an erasure can do on a broker. */
export interface ErasureSupport {
  /**
   * - `everywhere`: the broker removes a single message from any queue.
   * - `deadLetters`: a removal republishes the other messages, so work queues are left alone.
   * - `nowhere`: the broker keeps a log, which other consumer groups may read.
   */
  readonly removes: "everywhere" | "deadLetters" | "nowhere";
  /** True if the broker cannot show a work queue's messages, so that their jobs are not found. */
  readonly hidesWorkQueue?: true;
  /** True if the broker itself can delay a message. */
  readonly delays?: true;
  /** False if the broker may deliver messages in any order. */
  readonly keepsOrder?: false;
  /** Creates the command's transport, for a test of permissions. The default is the harness's. */
  readonly toolTransport?: (queue: string) => Promise<Transport>;
  readonly ignore: boolean;
}

/** An application on one queue, and its operator's shell. */
class Service {
  readonly queue: string;
  /** The labels of the messages that handlers have completed, in order. */
  readonly handled: unknown[] = [];
  readonly #harness: TransportHarness;
  readonly #support: ErasureSupport;
  readonly #companion = memoryCompanion();
  readonly #clients: BabelQueue[] = [];

  constructor(harness: TransportHarness, queue: string, support: ErasureSupport) {
    this.#harness = harness;
    this.queue = queue;
    this.#support = support;
  }

  /** Creates a client whose handlers fail if the data has `fails`. A message has one attempt. */
  start(options: BabelQueueOptions = {}): BabelQueue {
    const bq = new BabelQueue(this.#harness.transport({ leaseMs: 60_000 }), {
      queue: this.queue,
      companion: this.#companion,
      deadLetter: true,
      maxAttempts: 1,
      concurrency: 1,
      onEvent() {},
      ...options,
    });
    this.#clients.push(bq);
    return bq;
  }

  /** Runs a worker until `isFinished` returns true. */
  async work(isFinished: () => boolean | Promise<boolean>): Promise<void> {
    const worker = this.start();
    const handle = ({ label, fails }: Record<string, unknown>): void => {
      if (fails) throw new Error(`cannot handle ${label}`);
      this.handled.push(label);
    };
    new Jobs(worker.handle(MAIL, handle)).handle(EXPORT, handle);
    await Promise.all([worker.run(), eventually(isFinished, WAIT).finally(() => worker.close())]);
  }

  /** Erases Ada, and returns the counts by kind and the distinct gaps as `<reason> in <queue>`. */
  async erase(): Promise<{ removed: Record<string, number>; gaps: string[] }> {
    const { queue } = this;
    const transport = await this.#support.toolTransport?.(queue) ??
      this.#harness.transport({ leaseMs: 60_000 });
    const cwd = folderWithConfig({
      transport,
      outbox: false,
      options: { companion: this.#companion },
    });
    const ran = await runBq(
      ["erase", queue, "--where", `data.customer:${ADA}`, "--yes", "--json", "--timeout", "60"],
      { cwd },
    );
    const [report] = valuesIn(ran) as ErasureReport[];
    assert.equal(report?.error, null, ran.stderr);
    assertExitCode(ran, report.gaps.length > 0 ? 3 : 0);
    const nameOf = (name: string | null) => name === queue ? "the queue" : "the dead-letter queue";
    const gaps = report.gaps.map((gap) => `${gap.reason} in ${gap.queue && nameOf(gap.queue)}`);
    return {
      removed: Object.fromEntries(report.counts.map(({ kind, count }) => [kind, count])),
      gaps: [...new Set(gaps)].sort(),
    };
  }

  /** Asserts the labels, and their order if the broker keeps it. */
  assertLabels(actual: unknown[], expected: string[]): void {
    if (this.#support.keepsOrder ?? true) assert.deepEqual(actual, expected);
    else assert.deepEqual(actual.toSorted(), expected.toSorted());
  }

  async close(): Promise<void> {
    await Promise.all(this.#clients.map((bq) => bq.close()));
    await this.#harness.close?.();
  }
}

/** Returns the data of a message for the customer whose name starts the label. */
function dataOf(label: string, more: object = {}) {
  return { customer: label.startsWith("ada") ? ADA : BOB, label, ...more };
}

/** Registers the tests of an erasure on the broker of a harness. */
export function testErasure(
  name: string,
  createHarness: () => TransportHarness | Promise<TransportHarness>,
  support: ErasureSupport,
): void {
  const testService = (title: string, body: (service: Service) => Promise<void>): void =>
    test(`${name}: ${title}`, async () => {
      const harness = await createHarness();
      const service = new Service(harness, await harness.queue(), support);
      await body(service).finally(() => service.close());
    }, { ignore: support.ignore, sanitize: false, timeoutMs: 300_000 });

  testService(
    "an erasure removes what it can, names the rest, and leaves another customer's messages as they were",
    (service) => assertErasesOneCustomer(service, support),
  );
  testService("an erasure of an empty queue has no gap, except for a log", async (service) => {
    // Some brokers create a queue only when it is first used, and a missing queue is a gap.
    await service.start().publish(MAIL, dataOf("bob-1"));
    await service.work(() => service.handled.length === 1);
    const gaps = support.removes === "nowhere" ? ["notRemovable in the queue"] : [];
    assert.deepEqual(await service.erase(), { removed: {}, gaps });
  });
  testService(
    "an erasure of a mistyped queue has a gap or an error that names it",
    async (service) => {
      const bq = service.start();
      await bq.publish(MAIL, dataOf("ada-1"));
      // The typo is at the start, because the name of a FIFO queue must keep its suffix.
      const typo = `x${service.queue}`;
      const options = { where: `data.customer=${ADA}`, queues: [typo], outbox: false } as const;
      const findings = await planErase(bq, options).then(
        ({ gaps }) => gaps.filter(({ queue }) => queue === typo).map(({ text }) => text).join(),
        String,
      );
      // SQS and Service Bus report a missing queue only by failing to count or browse it.
      assert.match(findings, /no such queue|misnamed|could not be counted|could not be found/);
    },
  );
  if (!support.delays) return;
  testService(
    "an erasure names a message that the broker delays, and keeps it",
    async (service) => {
      const bq = service.start({ companion: false });
      for (const label of ["ada-delayed", "bob-delayed"]) {
        await bq.publish(MAIL, dataOf(label), { delayMs: TEN_MINUTES_MS });
      }
      await eventually(async () => assert.equal((await bq.size()).delayed, 2), WAIT);

      const { removed, gaps } = await service.erase();
      assert.deepEqual(removed, {});
      assert.ok(gaps.includes("notRemovable in the queue"), `the gaps are [${gaps}]`);
      assert.equal((await bq.size()).delayed, 2);
    },
  );
}

async function assertErasesOneCustomer(service: Service, support: ErasureSupport): Promise<void> {
  const { queue } = service;
  const { removes, hidesWorkQueue } = support;
  const bq = service.start();
  const jobs = new Jobs(bq);
  // One key keeps the messages in order on a broker with partitions.
  const inOrder = bq.transport.capabilities.keys ? { key: "same" } : {};
  const publishAll = async (labels: string[], more: object = {}): Promise<void> => {
    for (const label of labels) {
      const data = dataOf(label, more);
      if (label.endsWith("job")) await jobs.publish(EXPORT, data, { ...inOrder, messageId: label });
      else await bq.publish(MAIL, data, inOrder);
    }
  };
  const readDeadLetters = () =>
    Array.fromAsync(
      search(bq, bq.internals.deadLetterQueueOf(queue), { receive: true }),
      ({ data, body }) => ({ label: String(data!.label), body: new TextDecoder().decode(body) }),
    );

  // Both customers get dead letters, waiting messages and a timer.
  const failing = ["bob-dead-1", "ada-dead", "bob-dead-2", "ada-failed-job", "bob-failed-job"];
  await publishAll(failing, { fails: true });
  await service.work(async () => (await jobs.status("bob-failed-job"))?.state === "failed");
  await eventually(async () => {
    assert.equal(
      (await stats(bq, { queues: [queue] }))[0]!.deadLetters,
      failing.length,
    );
  }, WAIT);
  await publishAll(["bob-1", "ada-waiting", "bob-2", "ada-job", "bob-job", "bob-3"]);
  for (const label of ["ada-timer", "bob-timer"]) {
    await bq.publish(MAIL, dataOf(label), { delayMs: TEN_MINUTES_MS, cancelable: true });
  }
  const lettersBefore = await readDeadLetters();
  const bobsFailedJob = await jobs.status("bob-failed-job");

  const logGaps = ["notRemovable in the dead-letter queue", "notRemovable in the queue"];
  assert.deepEqual(await service.erase(), {
    removed: {
      timers: 1,
      jobs: hidesWorkQueue ? 1 : 2,
      ...(removes === "everywhere" && { messages: 2 }),
      ...(removes !== "nowhere" && { deadLetters: 2 }),
    },
    gaps: { everywhere: [], deadLetters: ["notRemovable in the queue"], nowhere: logGaps }[removes],
  });
  const keptLetters = lettersBefore.filter(({ label }) =>
    removes === "nowhere" || label.startsWith("bob")
  );
  service.assertLabels(
    (await readDeadLetters()).map(({ body }) => body),
    keptLetters.map(({ body }) => body),
  );
  const timerLabels = await Array.fromAsync(searchTimers(bq, queue), ({ data }) => data!.label);
  assert.deepEqual(timerLabels, ["bob-timer"]);
  assert.deepEqual(await jobs.status("bob-failed-job"), bobsFailedJob);
  assert.doesNotMatch(JSON.stringify(await jobs.status("ada-failed-job") ?? {}), /cannot handle/);

  // Bob's messages run once each, in order. Ada's job is cancelled if its message was seen.
  const stayed = removes === "everywhere" ? [] : ["ada-waiting"];
  const unseen = hidesWorkQueue ? ["ada-job"] : [];
  const expected = ["bob-1", ...stayed, "bob-2", ...unseen, "bob-job", "bob-3"];
  await service.work(async () => {
    const { ready, inFlight } = await bq.size();
    return service.handled.length >= expected.length && !ready && !inFlight;
  });
  service.assertLabels(service.handled, expected);

  // The queue is empty and has no worker, so only a log can still hold anything.
  assert.deepEqual((await service.erase()).gaps, removes === "nowhere" ? logGaps : []);
}

/** For a broker on which counting a missing queue fails, as it does for a forbidden queue. */
export async function assertNoGapWithoutDeadLetterQueue(
  transport: Transport,
  queue: string,
): Promise<void> {
  const deadLetter = { queue: `${queue}-missing` };
  const bq = new BabelQueue(transport, { companion: memoryCompanion(), deadLetter, onEvent() {} });
  try {
    await assert.rejects(bq.size(deadLetter.queue));
    const { gaps } = await planErase(bq, {
      where: `data.customer:${ADA}`,
      queues: [queue],
      outbox: false,
    });
    assert.deepEqual(gaps, []);
  } finally {
    await bq.close();
  }
}
