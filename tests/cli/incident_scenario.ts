/**
 * A scenario that runs the commands of `cli/commands/` against a real broker, as an operator would
 * during an incident: three orders fail, and the operator inspects and repairs the dead letters.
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

/** Runs one command, and waits for it to exit. */
export type Operator = (
  args: readonly string[],
  surroundings: { readonly cwd: string; readonly env: Readonly<Record<string, string>> },
) => Promise<Ran>;

/** Runs a process with pipes. */
export const runWithPipes: Operator = (args, surroundings) =>
  new Running([...programOn("deno"), ...args], surroundings).ended;

/** Runs a process on a pseudo-terminal, and answers each question with yes. */
export const atTerminal: Operator = async (args, surroundings) => {
  const running = onTerminal([...programOn("deno"), ...args], surroundings);
  let output = "";
  let answered = 0;
  running.child.stdout.on("data", (chunk) => {
    output += chunk;
    const asked = output.split("[y/N]").length - 1;
    for (; answered < asked; answered++) running.child.stdin.write("y\n");
  });
  return await running.ended;
};

/** Runs and checks the scenario. If `isInteractive`, commands get no `--yes` or `--receive`. */
export async function runIncidentCommands(
  broker: Night,
  operator: Operator,
  isInteractive: boolean,
): Promise<void> {
  const { url, queue, transport } = broker;
  const surroundings = { cwd: folderWith(), env: { BQ_URL: url, ...broker.env } };
  const yes = isInteractive ? [] : ["--yes"];
  const receive = isInteractive ? [] : ["--receive"];
  const bq = async (...args: string[]): Promise<string> =>
    assertExitCode(await operator(args, surroundings)).stdout;

  const options = { queue, maxAttempts: 1, deadLetter: true, onEvent: () => {} };
  const worker = new BabelQueue(transport, options);
  const dlq = worker.internals.deadLetterQueueOf(queue);
  const handled: unknown[] = [];
  let isHandlerFixed = false;
  worker.handle(ORDER, ({ shop }) => {
    if (!isHandlerFixed) throw new Error(`timeout after ${shop} ms`);
    handled.push(shop);
  });
  const consumeMessages = async (count: number): Promise<void> => {
    let remaining = count;
    await eventually(async () => {
      const { handled, deadLettered } = await worker.consume({
        maxMessages: remaining,
        waitMs: 2_000,
      });
      remaining -= handled + deadLettered;
      return remaining === 0;
    }, { timeoutMs: 90_000 });
  };
  try {
    // The orders of shops 7, 8 and 9 fail, and are dead-lettered.
    const traceId = crypto.randomUUID();
    await bq("publish", ORDER, '{"shop":7}', "-q", queue, "--trace-id", traceId);
    assert.match(await bq("peek", queue, ...receive), /orders.*\{"shop":7\}|urn.*…/);
    for (const shop of [8, 9]) await worker.publish(ORDER, { shop });
    await consumeMessages(3);

    // The operator investigates with the read-only commands.
    assert.match(await bq("stats", queue), /READY/);
    assert.match(await bq("dlq", "groups", dlq, ...receive), / 3 {2}urn:babel:orders.*timeout/);
    assert.match(await bq("dlq", "show", dlq, "-w", "data.shop:8", ...receive), /after 8 ms/);
    // A yes in the terminal does not cover the live queue, so the search is then only partly done.
    const traced = await operator(["trace", traceId, queue, "--json", ...receive], surroundings);
    const isPartial = /Pass --receive/.test(traced.stdout + traced.stderr);
    assert.match(assertExitCode(traced, isInteractive && isPartial ? 3 : 0).stdout, /after 7 ms/);
    const doctor = await operator(["doctor", queue], surroundings);
    assert.ok(doctor.code <= 1, doctor.stdout + doctor.stderr);
    assert.match(doctor.stdout, /connection/);
    await bq("export", dlq, "--out", "all", ...receive);
    const exported = valuesIn({ stdout: readFileSync(`${surroundings.cwd}/all`, "utf8") });
    assert.equal(exported.length, 3);

    // Order 7 is redriven, order 8 is edited, and order 9 is dropped and then restored.
    assert.match(await bq("dlq", "redrive", dlq, "-w", "data.shop:7", ...yes), /Redrove 1 of 1/);
    await bq("dlq", "edit", dlq, "-w", "data.shop:8", "--set", "shop=80", ...yes);
    await bq("dlq", "drop", dlq, "--keep", "kept", ...yes);
    assert.doesNotMatch(await bq("dlq", "ls", dlq, ...receive), /timeout/);
    await bq("import", "kept", ...yes);
    const [line] = /\{"queue".*\}/.exec(await bq("export", dlq, ...receive))!;
    const { body } = JSON.parse(line);
    assert.ok(body.includes('"shop":9'), `the restored dead letter is ${body}`);
    assert.ok(exported.some((entry) => entry.body === body), `the body changed to ${body}`);

    // The fixed handler receives the redriven order and the edited order.
    isHandlerFixed = true;
    await consumeMessages(2);
    assert.deepEqual(handled.sort(), [7, 80]);
  } finally {
    await worker.close();
  }
}
