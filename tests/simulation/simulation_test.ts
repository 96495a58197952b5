/**
 * Tests `runtime/` by running the simulation on fixed seeds, and tests the simulation's own tools.
 *
 * - A _history_ is the run of one seed: real clients on a simulated broker with random faults. A
 *   _flow_ history adds flow control, such as pauses and rate limits, to a _plain_ one.
 * - A _rule_ is an invariant that the simulation checks. If a history breaks one, `expectGreen`
 *   throws an error with the trace and the command that replays it.
 * - A _mutant_ is a deliberate bug that the simulation must find. `with_fault.ts` applies it.
 *
 * @module
 * @level short
 * @slow
 */

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { systemClock } from "@bq/core/codec";
import { environment, IS_SHORT_RUN, test } from "../fixtures/harness.ts";
import { FAULTS, FLOW_FAULTS } from "./faults.ts";
import { simulate } from "./history.ts";
import { MOVES } from "./moves.ts";
import { MUTANTS } from "./mutants.ts";
import { expectGreen, report } from "./report.ts";
import { tokensOfSymbol, withFault } from "./with_fault.ts";

const SEEDS = Number(environment("BQ_SIM_SEEDS") ?? (IS_SHORT_RUN ? 500 : 10_000));
const SEEDS_PER_TEST = 1_000;

const HISTORY_KINDS = [
  { kind: "plain", seedCount: SEEDS },
  // A history with flow control takes longer to run, so it gets fewer seeds.
  { kind: "flow", seedCount: Math.ceil(SEEDS * 0.3) },
] as const;

for (const { kind, seedCount } of HISTORY_KINDS) {
  for (let first = 1; first <= seedCount; first += SEEDS_PER_TEST) {
    const last = Math.min(seedCount, first + SEEDS_PER_TEST - 1);
    test(`every rule holds in the ${kind} histories of seeds ${first} to ${last}`, async () => {
      for (let seed = first; seed <= last; seed++) {
        await expectGreen(seed, kind);
        // Virtual time uses only microtasks, so yield to the real event loop now and then.
        if (seed % 50 === 0) await systemClock.sleep(0);
      }
    }, { timeoutMs: 900_000 });
  }
}

test("a message suspected of a crash starts even if a poll lasts longer than the message may wait", async () => {
  for (const seed of [1828, 2252]) await expectGreen(seed, "flow");
});

for (let seed = 1; seed <= 20; seed++) {
  const kind = seed % 4 === 0 ? "flow" : "plain";
  test(
    `replaying ${kind} seed ${seed} gives the same trace, and as many steps without tracing`,
    async () => {
      const firstRun = await simulate(seed, true, kind);
      const secondRun = await simulate(seed, true, kind);
      assert.deepEqual(secondRun.trace, firstRun.trace);

      const untracedRun = await simulate(seed, false, kind);
      assert.equal(untracedRun.steps, firstRun.steps);
      await systemClock.sleep(0);
    },
    { timeoutMs: 300_000 },
  );
}

test(
  "the plain histories cover every fault, settlement kind and message outcome",
  async () => {
    const unseenLabels = new Set([
      ...FAULTS.map((fault) => `fault ${fault}`),
      ...SETTLEMENT_KINDS.map((settlement) => `settlement ${settlement}`),
      ...EVENTS.map((event) => `event ${event}`),
      "default backoff in the worker",
      "default backoff in the broker",
      "stop requeues a default wait",
      "stop of a new worker skips a default wait",
      "stop skips the end of a default wait",
      "retry in place",
      "copy for a refused dead letter",
    ]);
    // The rarest fault occurs in one of 250 histories.
    for (let seed = 1; seed <= 2_000 && unseenLabels.size > 0; seed++) {
      for (const label of (await simulate(seed)).seen) unseenLabels.delete(label);
      if (seed % 50 === 0) await systemClock.sleep(0);
    }
    assert.deepEqual([...unseenLabels], [], `no seed covers: ${[...unseenLabels].join(", ")}`);
  },
  { timeoutMs: 300_000 },
);

test(
  "the flow histories cover every flow-control fault, pushed retries, circuit breaker probes and large batches",
  async () => {
    const unseenLabels = new Set([
      ...FLOW_FAULTS.map((fault) => `fault ${fault}`),
      ...FLOW_EVENTS.map((event) => `event ${event}`),
      "retry through a webhook",
      "retry through Lambda",
      "flow probe",
      "flow batch above the concurrency",
    ]);
    for (let seed = 1; seed <= 300 && unseenLabels.size > 0; seed++) {
      for (const label of (await simulate(seed, false, "flow")).seen) unseenLabels.delete(label);
    }
    assert.deepEqual([...unseenLabels], [], `no seed covers: ${[...unseenLabels].join(", ")}`);
  },
  { timeoutMs: 300_000 },
);

test("report() starts with the history's plan, and ends with the command that replays it", async () => {
  const lines = (await report(7, "plain")).split("\n");
  assert.match(lines[0] ?? "", /plan/);
  assert.equal(lines.at(-1), "again: deno task sim --seed 7 --trace");
});

test("every mutant still applies to the runtime's source", () => {
  for (const mutant of MUTANTS) {
    const code = readFileSync(new URL(`../../${mutant.file}`, import.meta.url), "utf8");
    assert.notEqual(
      withFault(mutant, code),
      code,
      `the mutant '${mutant.name}' does not change ${mutant.file}`,
    );
  }
});

const SAMPLE_CODE = `const LIMIT = 1;

export class Box {
  #size = 1;

  get size(): number {
    if (this.#size > 1) return 1;
    return this.#size;
  }

  async fill(
    size: number,
  ): Promise<void> {
    this.#size = size;
  }
}

export function fill(box: Box): void {
  this.#size = size;
}
`;

/** Returns the part of `SAMPLE_CODE` that `tokensOfSymbol` finds, or "none". */
function sourceOfSymbol(symbol: string): string {
  const tokens = tokensOfSymbol(SAMPLE_CODE, symbol);
  return tokens === undefined ? "none" : SAMPLE_CODE.slice(tokens[0]!.from, tokens.at(-1)!.to);
}

test("tokensOfSymbol() returns a constant or field from its name to its semicolon", () => {
  assert.equal(sourceOfSymbol("LIMIT"), "LIMIT = 1;");
  assert.equal(sourceOfSymbol("Box.#size"), "#size = 1;");
});

test("tokensOfSymbol() returns a getter, method or function from its name to its closing brace", () => {
  assert.match(sourceOfSymbol("Box.size"), /^size\(\)[^]*return this.#size;\n {2}}$/);
  assert.match(sourceOfSymbol("Box.fill"), /^fill\([^]*= size;\n {2}}$/);
  assert.match(sourceOfSymbol("fill"), /^fill\(box[^]*\n}$/);
});

test("tokensOfSymbol() finds nothing for an unknown member or top-level name", () => {
  assert.equal(sourceOfSymbol("Box.empty"), "none");
  assert.equal(sourceOfSymbol("empty"), "none");
});

/** Its `text` occurs in both the method `Box.fill` and the function `fill` of `SAMPLE_CODE`. */
const SAMPLE_MUTANT = { name: "grows", file: "box.ts", text: "= size;", instead: "= size + 1;" };

test("withFault() edits only the named symbol, although another has the same text", () => {
  const mutatedCode = withFault({ ...SAMPLE_MUTANT, symbol: "fill" }, SAMPLE_CODE);
  assert.equal(mutatedCode, SAMPLE_CODE.replace(/= size;\n}\n$/, "= size + 1;\n}\n"));
});

test("withFault() throws unless the text occurs exactly once in the symbol", () => {
  assert.throws(
    () => withFault({ ...SAMPLE_MUTANT, symbol: "Box.size" }, SAMPLE_CODE),
    {
      message:
        "Cannot make the fault 'grows': its text stands 0 times in Box.size of box.ts, not once",
    },
  );
  assert.throws(
    () => withFault({ ...SAMPLE_MUTANT, symbol: "Box.size", text: "this.#size" }, SAMPLE_CODE),
    {
      message:
        "Cannot make the fault 'grows': its text stands 2 times in Box.size of box.ts, not once",
    },
  );
});

test("withFault() throws if the file does not have the symbol", () => {
  assert.throws(
    () => withFault({ ...SAMPLE_MUTANT, symbol: "Box.grow" }, SAMPLE_CODE),
    { message: "Cannot make the fault 'grows': box.ts has no symbol Box.grow" },
  );
});

test("the state table in active_delivery.ts lists the same transitions that the simulation allows", () => {
  const path = new URL("../../runtime/delivery/active_delivery.ts", import.meta.url);
  // Read the `text` block in that file's comment, without its heading row. A row has a state and,
  // after two or more spaces, the states that may follow it, perhaps with a remark in parentheses.
  const table = /```text\n.*\n([^]*?) \* ```/.exec(readFileSync(path, "utf8"))![1]!;
  // A long row continues on an indented line.
  const rows = table.replace(/,\n \* +/g, ", ").trim().split("\n").map((row) => {
    const [state, moves = ""] = row.replace(/^ ?\* /, "").split(/ {2,}/);
    return [state, moves.replace(/ \(.*/, "").split(", ").filter(Boolean)];
  });
  assert.deepEqual(Object.fromEntries(rows), MOVES);
});

const SETTLEMENT_KINDS = [
  "ack",
  "retry",
  "release",
  "return",
  "leave",
  "deadLetter",
  "deadLetterNatively",
];
const FLOW_EVENTS = ["paused", "resumed", "deferred", "dependencyFailed", "rateLimitStoreFailed"];
const EVENTS = [
  "handled",
  "failed",
  "unknown_urn",
  "poison",
  "gated",
  "retried",
  "released",
  "returned",
  "left",
  "deadLettered",
  "dropped",
  "leaseLost",
  "expired",
  "writeFailed",
  "settleFailed",
  "lateResult",
  "receiveFailed",
  "publishFailed",
  "shutdownTimedOut",
];
