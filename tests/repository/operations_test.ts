/**
 * Runs the procedures in `docs/operations/` on a real Redis.
 *
 * Each test sets up an incident, runs the commands in a section's `console` blocks, and compares
 * their output with the page. On a page, `…` matches any text.
 *
 * @module
 * @level short
 */

import { run as runCommand } from "@bq/cli";
import { BabelQueue } from "@bq/core";
import { Jobs } from "@bq/core/jobs";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import { Buffer } from "node:buffer";
import { readFileSync, rmSync } from "node:fs";
import { Readable } from "node:stream";
import { root, run } from "../../tools/shell.ts";
import { folderWithConfig } from "../cli/command.ts";
import { absentRedis, startRedis } from "../fixtures/brokers/mod.ts";
import { LONGEST_WAITS } from "../fixtures/client.ts";
import { eventually, test } from "../fixtures/harness.ts";

const ORDER = "urn:babel:orders:created";
const EXPORT = "urn:babel:orders:export";
const MAIL = "urn:babel:mail:send";
const HOUR_MS = 3_600_000;
const ignore = await absentRedis({ own: true });

/** Returns the commands in a section, each with the output that the page shows. */
function stepsOf(page: string, heading: string) {
  const sections = readFileSync(`${root}docs/operations/${page}.md`, "utf8").split(/^#+ /m);
  const section = sections.find((text) => text.startsWith(`${heading}\n`)) ?? "";
  const steps = [...section.matchAll(/^\$ (?!export )(.*)\n([^]*?)(?=^\$ |^```)/gm)];
  assert.ok(steps.length > 0, `${page}.md has no command under '${heading}'`);
  return steps.map(([, line, shown]) => ({ line: line!, shown: shown! }));
}

/** Hides what differs from run to run: times, workers' names, and the widths of their columns. */
function normalizeOutput(output: string): string {
  return output
    .replace(/\d{4}-\S+Z/g, "<time>")
    .replace(/(?<= )<?[\d.]+(s|m| ms| seconds?| minutes?)\b/g, "<duration>")
    .replace(/(?<=^|confirmed: )[\w.-]+:\d+\b/gm, "<worker>")
    .replace(/ +/g, " ")
    .trim();
}

function patternOf(shown: string): RegExp {
  const parts = normalizeOutput(shown).split(/\s*…\s*/);
  return new RegExp(`^${parts.map(RegExp.escape).join("[^]*")}$`);
}

/** An application with a companion, and its operator's shell. */
class Shop {
  readonly bq: BabelQueue;
  readonly #cwd = folderWithConfig({ outbox: false });
  readonly #env: Record<string, string>;

  constructor(url: string, queue: string) {
    // A dumb terminal gets no colours and no progress bars.
    this.#env = { BQ_URL: url, BQ_COMPANION: url, TERM: "dumb", TMPDIR: this.#cwd };
    this.bq = new BabelQueue(redis(url), {
      queue,
      companion: true,
      deadLetter: true,
      onEvent() {},
      // The manual shows the last failure, which jitter would make a random one.
      ...LONGEST_WAITS,
    });
  }

  /** Runs a `bq` command line, and confirms any prompt. A shell runs the part before a pipe. */
  async runLine(line: string): Promise<string> {
    const [, source, words] = /^(?:(.*) \| )?bq (.*)$/.exec(line)!;
    const args = words!.match(/'[^']*'|\S+/g)!.map((word) => word.replaceAll("'", ""));
    const input = source ? (await run("sh", ["-c", source], { cwd: this.#cwd })).stdout : "y\n";
    let screen = "";
    const terminal = {
      isTTY: true,
      columns: 120,
      on() {},
      write(text: string, done?: () => void) {
        screen += text;
        done?.();
        return true;
      },
    };
    const code = await runCommand(args, {
      stdin: Object.assign(Readable.from([Buffer.from(input)]), { isTTY: !source }),
      stdout: terminal,
      stderr: terminal,
      cwd: this.#cwd,
      env: this.#env,
      signal: new AbortController().signal,
    });
    assert.equal(code, 0, `$ ${line}\n${screen}`);
    return screen;
  }

  /** Runs a section's commands, and asserts that each prints what the page shows. */
  async assertSection(page: string, heading: string): Promise<void> {
    for (const { line, shown } of stepsOf(page, heading)) {
      const printed = await this.runLine(line);
      const difference = `${page}.md shows\n$ ${line}\n${shown}but it prints\n${printed}`;
      assert.match(normalizeOutput(printed), patternOf(shown), difference);
    }
  }

  /** Runs a worker until `body` has finished. */
  async withWorker(body: () => Promise<unknown>): Promise<void> {
    const stop = new AbortController();
    const running = this.bq.run({ signal: stop.signal });
    await Promise.all([running, body().finally(() => stop.abort())]);
  }

  async close(): Promise<void> {
    await this.bq.close();
    rmSync(this.#cwd, { recursive: true });
  }
}

function testIncident(name: string, queue: string, body: (shop: Shop) => Promise<void>) {
  test(`following the manual ${name}`, async () => {
    const server = await startRedis({ own: true });
    const shop = new Shop(server.url, queue);
    try {
      await body(shop);
    } finally {
      await shop.close();
      await server.stop();
    }
  }, { ignore, timeoutMs: 120_000 });
}

testIncident(
  "explains a backlog, and finds and redrives the failed messages",
  "orders",
  async (shop) => {
    // 120 orders wait without a worker. The last three have an invalid currency.
    for (let order = 1; order <= 120; order++) {
      const currency = order < 118 ? "EUR" : "EURO";
      await shop.bq.publish(ORDER, { order, currency }, { messageId: `order-${order}` });
    }
    await shop.assertSection("cli", "Connect to your broker");
    await shop.assertSection("backlog", "Why is this queue growing?");

    // A worker starts. The first 40 orders also fail, until payments recover.
    let paymentsAreDown = true;
    const paid: number[] = [];
    shop.bq.handle(ORDER, ({ order, currency }) => {
      if (currency !== "EUR") throw new Error("unknown currency");
      if (paymentsAreDown && Number(order) <= 40) throw new Error("payment timeout");
      paid.push(Number(order));
    });
    await shop.withWorker(async () => {
      // The counts arrive with the worker's next report.
      await eventually(() => shop.assertSection("backlog", "Find the failing handler"), {
        timeoutMs: 60_000,
      });
      await shop.assertSection("find", "Search by id");
      await shop.assertSection("find", "Search by content");
      await shop.assertSection("dead-letters", "Retry what failed");
      paymentsAreDown = false;
      await shop.assertSection("dead-letters", "Redrive dead letters");
      await shop.assertSection("dead-letters", "Correct wrong data");
      await eventually(() => new Set(paid).size === 120);
    });
    assert.equal(paid.length, 120);
  },
);

testIncident("retries a failed job, which then succeeds", "orders", async (shop) => {
  const jobs = new Jobs(shop.bq);
  let diskIsFull = true;
  jobs.handle(EXPORT, () => {
    if (diskIsFull) throw new Error("disk full");
    return "orders.csv";
  });
  const id = await jobs.publish(EXPORT, {}, { messageId: "export-7" });
  await shop.withWorker(() => assert.rejects(jobs.result(id), /disk full/));
  diskIsFull = false;
  await shop.assertSection("dead-letters", "Retry a job");
  await shop.withWorker(async () => assert.equal(await jobs.result(id), "orders.csv"));
});

testIncident("pauses a worker for a migration", "orders", async (shop) => {
  shop.bq.handle(ORDER, () => {});
  await shop.withWorker(async () => {
    await eventually(async () => assert.match(await shop.runLine("bq workers orders"), /0\/1/));
    await shop.assertSection("maintenance", "Pause for a migration");
  });
});

testIncident("empties a queue, and restores one message", "mail", async (shop) => {
  for (const n of [1, 2, 3]) await shop.bq.publish(MAIL, { n }, { messageId: `mail-${n}` });
  await shop.bq.publish(MAIL, { n: 4 }, { delayMs: HOUR_MS });
  await shop.assertSection("maintenance", "Empty a queue");
  assert.deepEqual((await shop.runLine("bq peek mail")).match(/mail-\d/g), ["mail-2"]);
});

testIncident("renames a queue, whose cancelled job stays cancelled", "mail", async (shop) => {
  const jobs = new Jobs(shop.bq);
  for (const n of [1, 2, 3]) await jobs.publish(MAIL, { n }, { messageId: `mail-${n}` });
  await jobs.cancel("mail-2");
  await shop.assertSection("maintenance", "Move or rename a queue");
  const sent: unknown[] = [];
  jobs.handle(MAIL, ({ n }) => void sent.push(n));
  await shop.bq.consume({ queue: "letters", waitMs: 0 });
  assert.deepEqual(sent, [1, 3]);
});

testIncident("erases the messages of one customer only", "mail", async (shop) => {
  for (const customer of [4711, 47110]) {
    for (const options of [{}, {}, { delayMs: HOUR_MS }, { queue: "mail.dlq" }]) {
      await shop.bq.publish(MAIL, { customer }, options);
    }
  }
  await shop.assertSection("personal-data", "Erase a customer");
  const remaining = await shop.runLine("bq peek mail") + await shop.runLine("bq peek mail.dlq");
  // The other customer's id begins with the erased id, 4711. All four of their messages remain.
  assert.deepEqual(remaining.match(/(?<="customer":)\d+/g), Array(4).fill("47110"));
});
