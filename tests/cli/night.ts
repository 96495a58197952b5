/**
 * Every command that needs a broker, one after the other, as an operator would use them.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import type { Transport } from "@bq/core/transport";
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { eventually } from "../fixtures/harness.ts";
import {
  assertExitCode,
  folderWith,
  onTerminal,
  programOn,
  type Ran,
  Running,
  valuesIn,
} from "./command.ts";
import { ORDER } from "./shop.ts";

/** A broker with an empty queue and its dead-letter queue. */
export interface Night {
  readonly url: string;
  readonly queue: string;
  /** The transport of the worker that fails. */
  readonly transport: Transport;
  readonly env?: Readonly<Record<string, string>>;
}

/** Runs one command to its end. */
export type Operator = (
  args: readonly string[],
  given: { readonly cwd: string; readonly env: Readonly<Record<string, string>> },
) => Promise<Ran>;

/** Runs a process with pipes. */
export const runWithPipes: Operator = (args, given) =>
  new Running([...programOn("deno"), ...args], given).ended;

/** Runs a process on a pseudo-terminal, and answers each question with yes. */
export const atTerminal: Operator = async (args, given) => {
  const running = onTerminal([...programOn("deno"), ...args], given);
  let [text, answered] = ["", 0];
  running.child.stdout.on("data", (more) => {
    const asked = (text += more).split("[y/N]").length - 1;
    for (; answered < asked; answered++) running.child.stdin.write("y\n");
  });
  return await running.ended;
};

/** Goes through the night. With `asks`, the commands get neither `--yes` nor `--receive`. */
export async function runIncidentCommands(
  broker: Night,
  operator: Operator,
  asks: boolean,
): Promise<void> {
  const { url, queue, transport } = broker;
  const given = { cwd: folderWith(), env: { BQ_URL: url, ...broker.env } };
  const [yes, receive] = asks ? [[], []] : [["--yes"], ["--receive"]];
  const bq = async (...args: string[]): Promise<string> =>
    assertExitCode(await operator(args, given)).stdout;

  const options = { queue, maxAttempts: 1, deadLetter: true, onEvent: () => {} };
  const worker = new BabelQueue(transport, options);
  const dead = worker.internals.deadLetterQueueOf(queue);
  const handled: unknown[] = [];
  let mended = false;
  worker.handle(ORDER, ({ shop }) => {
    if (!mended) throw new Error(`timeout after ${shop} ms`);
    handled.push(shop);
  });
  const work = async (count: number): Promise<void> => {
    let left = count;
    await eventually(async () => {
      const { handled, deadLettered } = await worker.consume({ maxMessages: left, waitMs: 2_000 });
      return (left -= handled + deadLettered) === 0;
    }, { timeoutMs: 90_000 });
  };
  try {
    const trace = crypto.randomUUID();
    await bq("publish", ORDER, '{"shop":7}', "-q", queue, "--trace-id", trace);
    assert.match(await bq("peek", queue, ...receive), /orders.*\{"shop":7\}|urn.*…/);
    for (const shop of [8, 9]) await worker.publish(ORDER, { shop });
    await work(3);

    assert.match(await bq("stats", queue), /READY/);
    assert.match(await bq("dlq", "groups", dead, ...receive), / 3 {2}urn:babel:orders.*timeout/);
    assert.match(await bq("dlq", "show", dead, "-w", "data.shop:8", ...receive), /after 8 ms/);
    // A yes in the terminal does not cover the live queue, so the search is then only partly done.
    const traced = await operator(["trace", trace, queue, "--json", ...receive], given);
    const isPartial = /Pass --receive/.test(traced.stdout + traced.stderr);
    assert.match(assertExitCode(traced, asks && isPartial ? 3 : 0).stdout, /after 7 ms/);
    const doctor = await operator(["doctor", queue], given);
    assert.ok(doctor.code <= 1, doctor.stdout + doctor.stderr);
    assert.match(doctor.stdout, /connection/);
    await bq("export", dead, "--out", "all", ...receive);
    const all = valuesIn({ stdout: readFileSync(`${given.cwd}/all`, "utf8") });
    assert.equal(all.length, 3);

    assert.match(await bq("dlq", "redrive", dead, "-w", "data.shop:7", ...yes), /Redrove 1 of 1/);
    await bq("dlq", "edit", dead, "-w", "data.shop:8", "--set", "shop=80", ...yes);
    await bq("dlq", "drop", dead, "--keep", "kept", ...yes);
    assert.doesNotMatch(await bq("dlq", "ls", dead, ...receive), /timeout/);
    await bq("import", "kept", ...yes);
    const [line] = /\{"queue".*\}/.exec(await bq("export", dead, ...receive))!;
    const { body } = JSON.parse(line);
    assert.ok(body.includes('"shop":9') && all.some((one) => one.body === body), body);

    mended = true;
    await work(2);
    assert.deepEqual(handled.sort(), [7, 80]);
  } finally {
    await worker.close();
  }
}
