/**
 * Sends personal data through each feature, for `canary_test.ts`. Every step checks that its
 * feature has really run. A payload's `scenario` names its step, and tells the handler what to do.
 *
 * @module
 */

import { BabelQueue, DependencyError, RateLimitError } from "@bq/core";
import { Outbox, OutboxRelay, postgresStore } from "@bq/core/outbox";
import { sqlRateLimitStore } from "@bq/core/rate-limit";
import { pgExecutor } from "@bq/core/sql";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import { eventually } from "../../fixtures/harness.ts";
import { errorAbout, Indexed, Report, type Service, type User, user, Welcome } from "./service.ts";
import { MARKED, OTHER_NAME, READABLE } from "./values.ts";

const DAY_MS = 86_400_000;

/** The error of a scenario's first run. Its second run succeeds. */
const FIRST_ERROR: Readonly<Record<string, (data: User) => Error>> = {
  retry: errorAbout,
  outage: (data) => new DependencyError(`cannot reach ${data.email}`, { cause: errorAbout(data) }),
  throttled: (data) => new RateLimitError(10, { keyOnly: true, cause: errorAbout(data) }),
};

/** Runs a worker with a fair queue and a shared rate limit, and uses the other features on it. */
export async function useFeatures(service: Service): Promise<void> {
  const features = new Features(service);
  const store = sqlRateLimitStore(pgExecutor(service.pool));
  await store.migrate();
  const stop = new AbortController();
  const worker = service.bq.run({
    concurrency: { max: 4, key: ({ data }) => data.scenario, fair: true },
    rateLimit: { max: 1_000, perMs: 1_000, key: () => READABLE.key, store },
    signal: stop.signal,
  });
  try {
    await features.fairQueue();
    await features.outboxAndIdempotency();
    await features.timersAndSchedules();
    await features.retries();
    await features.batchesAndRedrive();
    await features.jobs();
  } finally {
    stop.abort();
    await worker;
  }
}

class Features {
  readonly #service: Service;
  /** The scenario of each handler run that got the decrypted values. */
  readonly #runs: string[] = [];
  readonly #backlogMoved: PromiseWithResolvers<void> = Promise.withResolvers();

  constructor(service: Service) {
    this.#service = service;
    service.bq.handle(Welcome, async (data) => {
      await this.#backlogMoved.promise;
      this.#assertDecryptedAndRecord(data);
      const error = FIRST_ERROR[data.scenario];
      if (error && this.#countRuns(data.scenario) === 1) throw error(data);
    });
    service.bq.handleBatch(Indexed, (items) => {
      for (const { data } of items) this.#assertDecryptedAndRecord(data);
      // The error of one item quotes the other item too.
      const error = new Error(`cannot index ${items.map(({ data }) => data.name)}`);
      if (items[0]!.data.scenario === "whole-batch") throw error;
      for (const item of items) item.fail(error);
    }, { maxSize: 2, maxWaitMs: 10_000, maxAttempts: 1 });
    service.jobs.handle(Report, async (data, ctx) => {
      this.#assertDecryptedAndRecord(data);
      await ctx.progress(data.name);
      if (data.scenario === "good-part") return data.email;
      throw new Error(errorAbout(data).message, { cause: errorAbout(data) });
    }, { allowFailedParts: true });
  }

  async fairQueue(): Promise<void> {
    const { bq, redisUrl } = this.#service;
    // A client without the companion no longer counts the messages that the worker has moved there.
    const observer = new BabelQueue(redis(redisUrl));
    const backlog = Array.from({ length: 100 }, () => ({ message: Welcome, data: user("fair") }));
    try {
      await bq.publishMany(backlog);
      await eventually(async () => {
        const { ready, inFlight } = await observer.size("users");
        assert.ok(
          ready! + inFlight! < backlog.length,
          `no message has moved to the companion: ${ready} are ready, and ${inFlight} in flight`,
        );
      });
    } finally {
      this.#backlogMoved.resolve();
      await observer.close();
    }
    await this.#waitForRuns("fair", backlog.length);
  }

  async outboxAndIdempotency(): Promise<void> {
    const { bq, pool, logs } = this.#service;
    const store = postgresStore(pool);
    await store.migrate();
    const outbox = new Outbox(bq, store);
    const options = { messageId: READABLE.id, headers: { "x-shop": READABLE.header } };
    await pgExecutor(pool).transaction((tx) =>
      outbox.publish(tx, Welcome, user("outbox"), options)
    );
    await new OutboxRelay(bq, store).drain();
    await this.#waitForRuns("outbox", 1);

    await bq.publish(Welcome, user("outbox"), options);
    await eventually(() => logs.some((line) => line.includes("skipped a duplicate")));
    assert.equal(this.#countRuns("outbox"), 1);
  }

  /** Leaves one timer and the schedule's next tick behind, for the commands and pages to show. */
  async timersAndSchedules(): Promise<void> {
    const { bq, command } = this.#service;
    for (const scenario of ["timer", "tomorrow"]) {
      await bq.publish(Welcome, user(scenario), { delayMs: DAY_MS, cancelable: true });
    }
    await command("timers now users --where data.scenario:timer --yes");
    await bq.schedule("daily", { everyMs: DAY_MS }, Welcome, user("tick"));
    await command("schedules run daily --yes");
    await this.#waitForRuns("timer", 1);
    await this.#waitForRuns("tick", 1);
  }

  async retries(): Promise<void> {
    for (const scenario of Object.keys(FIRST_ERROR)) {
      await this.#service.bq.publish(Welcome, user(scenario));
      await this.#waitForRuns(scenario, 2);
    }
  }

  async batchesAndRedrive(): Promise<void> {
    const { bq, command } = this.#service;
    for (const scenario of ["whole-batch", "batch-item"]) {
      const users = [user(scenario), { ...user(scenario), name: OTHER_NAME }];
      await bq.publishMany(users.map((data) => ({ message: Indexed, data })));
      await this.#waitForDeadLetters(scenario, 2);
    }
    // Each scenario's two messages have run once, so running them again makes four runs.
    await command("dlq redrive users.dlq --where data.scenario:batch-item --yes");
    await this.#waitForRuns("batch-item", 4);
    // An edit decrypts the message, and must encrypt it again.
    await command("dlq edit users.dlq --where data.scenario:whole-batch --set age=8 --yes");
    await this.#waitForRuns("whole-batch", 4);
  }

  /** Leaves the failed job `report` behind, and erases another. */
  async jobs(): Promise<void> {
    const { jobs, command, rejections } = this.#service;
    const after = ["good-part", "bad-part"].map((part) => ({ message: Report, data: user(part) }));
    for (const id of ["report", "erased"]) {
      await jobs.publish(Report, user(id), { messageId: id, after });
    }
    await this.#waitForDeadLetters("report", 1);
    await this.#waitForDeadLetters("bad-part", 2);
    // The job has used both of its attempts, and the retry gives it two more.
    await command("jobs retry report --yes");
    await this.#waitForRuns("report", 4);
    rejections.push(await jobs.result("report").catch((error) => error));
    await this.#waitForDeadLetters("report", 1);

    await this.#waitForDeadLetters("erased", 1);
    const records = async (): Promise<string> =>
      JSON.stringify([await jobs.status("erased"), await jobs.parts("erased")]);
    assert.match(await records(), /zqcanary/);
    await command("dlq drop users.dlq --where data.scenario:erased --yes");
    await eventually(() => jobs.erase("erased"));
    assert.doesNotMatch(await records(), /zq/i);
  }

  #assertDecryptedAndRecord({ scenario, email }: User): void {
    assert.equal(email, MARKED.email);
    this.#runs.push(scenario);
  }

  #countRuns(scenario: string): number {
    return this.#runs.filter((run) => run === scenario).length;
  }

  #waitForRuns(scenario: string, times: number): Promise<void> {
    return eventually(() => {
      const runs = this.#countRuns(scenario);
      assert.ok(runs >= times, `'${scenario}' ran ${runs} times, expected at least ${times}`);
    });
  }

  #waitForDeadLetters(scenario: string, count: number): Promise<void> {
    const list = `dlq ls users.dlq --where data.scenario:${scenario} --json`;
    return eventually(async () => {
      const output = await this.#service.command(list);
      const listed = output.match(/^\{/gm)?.length;
      assert.equal(listed, count, `'${scenario}' has ${listed ?? 0} dead letters, not ${count}`);
    });
  }
}
