/**
 * Runs the workers and servers of `docs/guides/recipes.md` through outages and signals, under
 * steady traffic, on a real Redis and PostgreSQL. `recipe_deployments.ts` has the programs.
 *
 * Every accepted message must be handled, none may become a dead letter, and the program must exit
 * with 0. The short run has the restarts and SIGTERM, and the long run adds the rest.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import { absentRedis, absentSql } from "../fixtures/brokers/mod.ts";
import { absentPlatforms, IS_SHORT_RUN, test } from "../fixtures/harness.ts";
import { type Deployment, DEPLOYMENTS, ErrorResponse, type Outside } from "./recipe_deployments.ts";
import { type Host, type Program, usesDatabase, withSite } from "./recipe_harness.ts";

const ignore = await absentRedis({ own: true }) || await absentSql("postgres", { own: true }) ||
  absentPlatforms("node", "bun");

/** The number of messages that show that a program is working. */
const BATCH = 10;
const GAP_MS = 20;
/** Long enough for a worker that retries immediately to use all its attempts. */
const SHORT_OUTAGE_MS = 500;
/** Longer than the default wait before the second attempt, so that attempt fails too. */
const LONG_OUTAGE_MS = 4_000;

/** One deployment under traffic. */
class Trial {
  /** The serials of the messages that were accepted. */
  readonly #accepted: number[] = [];
  readonly #errorResponses: string[] = [];
  readonly #programs: Program[] = [];
  readonly #deployment: Deployment;
  readonly #host: Host;
  readonly #outside: Outside;
  /** Undefined while no traffic is sent. */
  #traffic: { readonly stop: AbortController; readonly ended: Promise<void> } | undefined;
  #nextSerial = 0;

  constructor(deployment: Deployment, host: Host, outside: Outside) {
    this.#deployment = deployment;
    this.#host = host;
    this.#outside = outside;
  }

  /** Starts the program, and the traffic unless it is already flowing. */
  start(): Program {
    const program = this.#outside.site.start(this.#deployment.code, this.#host);
    this.#programs.push(program);
    const stop = new AbortController();
    this.#traffic ??= { stop, ended: this.#sendUntil(stop.signal) };
    return program;
  }

  /** Sends a backlog, for a program that has not started yet. */
  async sendBacklog(): Promise<void> {
    for (let count = 0; count < BATCH; count++) await this.#send();
  }

  async stopTraffic(): Promise<void> {
    this.#traffic?.stop.abort();
    await this.#traffic?.ended;
    this.#traffic = undefined;
  }

  /** Waits until the program has handled a batch of messages that are sent from now on. */
  async assertWorks(program: Program): Promise<void> {
    const firstSerial = this.#nextSerial;
    await program.runsUntil(async () => {
      const { length } = (await this.#handled()).filter((serial) => serial >= firstSerial);
      assert.ok(length >= BATCH, `only ${length} new messages were handled`);
    });
  }

  /** Asserts that the program works, catches up, and stops. An outage may repeat a message. */
  async assertFinishes(program: Program, { mayRepeat }: { mayRepeat: boolean }): Promise<void> {
    await this.assertWorks(program);
    await this.stopTraffic();
    await program.runsUntil(async () => {
      const handled = await this.#handled();
      const missing = this.#accepted.filter((serial) => !handled.includes(serial));
      assert.equal(missing.length, 0, `these messages were not handled: ${missing}`);
    });
    program.signal("SIGTERM");
    await program.assertExits(0);

    for (const queue of this.#deployment.queues) {
      const { ready } = await this.#outside.bq.size(`${queue}.dlq`);
      assert.equal(ready, 0, `'${queue}' has ${ready} dead letters`);
    }
    if (!mayRepeat || this.#deployment.isExactlyOnce) {
      const repeated = (await this.#handled()).filter((serial, i, all) => all.indexOf(serial) < i);
      assert.deepEqual({ repeated }, { repeated: [] });
    }
    // A publish that an outage interrupts may fail, and its request with it.
    if (!mayRepeat) assert.deepEqual(this.#errorResponses, []);
  }

  async #handled(): Promise<number[]> {
    if (this.#deployment.readSerials) return await this.#deployment.readSerials(this.#outside);
    return this.#programs.flatMap(({ output }) => output.match(/(?<=^serial )\d+(?=\n)/gm) ?? [])
      .map(Number);
  }

  async #sendUntil(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      try {
        await this.#send();
        if (this.#deployment.isServer) continue; // Keep the connection busy.
      } catch (error) {
        // A send fails while its server is down, and its message then does not count as accepted.
        if (error instanceof ErrorResponse) this.#errorResponses.push(error.message);
      }
      await sleep(GAP_MS);
    }
  }

  async #send(): Promise<void> {
    const serial = this.#nextSerial++;
    await this.#deployment.send(serial, this.#outside);
    this.#accepted.push(serial);
  }
}

for (const deployment of DEPLOYMENTS) {
  const hasDatabase = usesDatabase(deployment.code);
  const servers = hasDatabase ? ["broker", "database"] as const : ["broker"] as const;

  for (const host of IS_SHORT_RUN ? deployment.hosts.slice(0, 1) : deployment.hosts) {
    const testTrial = (title: string, work: (trial: Trial, outside: Outside) => Promise<void>) =>
      test(
        `the ${deployment.name} recipe ${title}, on ${host}`,
        () => withTrial(deployment, host, work),
        { ignore, lingers: true },
      );

    for (const server of IS_SHORT_RUN ? servers.slice(-1) : servers) {
      testTrial(`loses nothing when its ${server} restarts`, async (trial, { site }) => {
        const program = trial.start();
        await trial.assertWorks(program);
        await site[server].kill();
        await sleep(SHORT_OUTAGE_MS);
        await site[server].restart();
        await trial.assertFinishes(program, { mayRepeat: true });
      });
    }

    for (const signal of IS_SHORT_RUN ? ["SIGTERM"] as const : ["SIGTERM", "SIGINT"] as const) {
      testTrial(`exits on ${signal} under traffic, and loses or repeats nothing`, async (trial) => {
        const program = trial.start();
        await trial.assertWorks(program);
        program.signal(signal);
        await program.assertExits(0);
        await trial.assertFinishes(trial.start(), { mayRepeat: false });
      });
    }

    for (const server of IS_SHORT_RUN ? [] : servers) {
      testTrial(`loses nothing if its ${server} is down at the start`, async (trial, { site }) => {
        if (!deployment.isServer) await trial.sendBacklog();
        await site[server].kill();
        const program = trial.start();
        // A failed migration ends the program, and its supervisor starts it again.
        const cannotStart = server === "database" && deployment.migrates;
        if (cannotStart) await program.assertExits(1);
        else await program.prints("program loaded").then(() => sleep(LONG_OUTAGE_MS));
        await site[server].restart();
        await trial.assertFinishes(cannotStart ? trial.start() : program, { mayRepeat: true });
      });
    }
  }
}

function withTrial(
  deployment: Deployment,
  host: Host,
  work: (trial: Trial, outside: Outside) => Promise<void>,
): Promise<void> {
  return withSite({ broker: true, database: usesDatabase(deployment.code) }, async (site) => {
    if (deployment.schema) await site.query(deployment.schema);
    const bq = new BabelQueue(redis(site.broker.url), { companion: true, onEvent() {} });
    const trial = new Trial(deployment, host, { site, bq });
    try {
      await work(trial, { site, bq });
    } finally {
      await Promise.all([trial.stopTraffic(), bq.close()]);
    }
  });
}
