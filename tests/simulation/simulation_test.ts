/**
 * Runs the simulation on fixed seeds. Each seed determines one _history_: a run of real clients on
 * a simulated broker with random faults. Also checks what the histories cover, and that the
 * _mutants_ (deliberate bugs that the simulation must find) still apply to the runtime's source.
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

// A history with flow control takes longer to run, so it gets fewer seeds.
for (const [kind, seedCount] of [["plain", SEEDS], ["flow", Math.ceil(SEEDS * 0.3)]] as const) {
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

test("a suspect starts although the poll time is longer than a message may wait", async () => {
  for (const seed of [1828, 2252]) await expectGreen(seed, "flow");
});

test("a seed always gives the same simulated history", async () => {
  for (let seed = 1; seed <= 20; seed++) {
    const kind = seed % 4 === 0 ? "flow" : "plain";
    const [first, second] = [await simulate(seed, true, kind), await simulate(seed, true, kind)];
    assert.deepEqual(second.trace, first.trace);
    assert.equal((await simulate(seed, false, kind)).steps, first.steps);
    await systemClock.sleep(0);
  }
}, { timeoutMs: 300_000 });

test(
  "the simulated histories reach every fault, every settlement and every end of a message",
  async () => {
    const unseenLabels = new Set([
      ...FAULTS.map((fault) => `fault ${fault}`),
      ...SETTLEMENT_KINDS.map((settlement) => `settlement ${settlement}`),
      ...EVENTS.map((event) => `event ${event}`),
    ]);
    // The rarest fault occurs in one of 250 histories.
    for (let seed = 1; seed <= 2_000 && unseenLabels.size > 0; seed++) {
      for (const label of (await simulate(seed)).seen) unseenLabels.delete(label);
      if (seed % 50 === 0) await systemClock.sleep(0);
    }
    assert.deepEqual([...unseenLabels], []);
  },
  { timeoutMs: 300_000 },
);

test("the flow histories reach every fault of the flow, probes and large batches", async () => {
  const unseenLabels = new Set([
    ...FLOW_FAULTS.map((fault) => `fault ${fault}`),
    ...FLOW_EVENTS.map((event) => `event ${event}`),
    "flow probe",
    "flow batch above the concurrency",
  ]);
  for (let seed = 1; seed <= 300 && unseenLabels.size > 0; seed++) {
    for (const label of (await simulate(seed, false, "flow")).seen) unseenLabels.delete(label);
  }
  assert.deepEqual([...unseenLabels], []);
}, { timeoutMs: 300_000 });

test("the report of a simulated history ends with the command that plays it again", async () => {
  const lines = (await report(7, "plain")).split("\n");
  assert.match(lines[0] ?? "", /plan/);
  assert.equal(lines.at(-1), "again: deno task sim --seed 7 --trace");
});

test("every known fault of the mutants still has its place in its symbol of the runtime", () => {
  for (const mutant of MUTANTS) {
    const code = readFileSync(new URL(`../../${mutant.file}`, import.meta.url), "utf8");
    assert.notEqual(withFault(mutant, code), code);
  }
});

test("a fault is put into its own symbol, and only where its text stands once", () => {
  const code = `const LIMIT = 1;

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
  const sourceOfSymbol = (symbol: string): string => {
    const tokens = tokensOfSymbol(code, symbol);
    return tokens === undefined ? "none" : code.slice(tokens[0]!.from, tokens.at(-1)!.to);
  };
  assert.equal(sourceOfSymbol("LIMIT"), "LIMIT = 1;");
  assert.equal(sourceOfSymbol("Box.#size"), "#size = 1;");
  assert.match(sourceOfSymbol("Box.size"), /^size\(\)[^]*return this.#size;\n {2}}$/);
  assert.match(sourceOfSymbol("Box.fill"), /^fill\([^]*= size;\n {2}}$/);
  assert.match(sourceOfSymbol("fill"), /^fill\(box[^]*\n}$/);
  assert.deepEqual([sourceOfSymbol("Box.empty"), sourceOfSymbol("empty")], ["none", "none"]);

  const fault = { name: "grows", file: "box.ts", text: "= size;", instead: "= size + 1;" };
  const mutatedCode = withFault({ ...fault, symbol: "fill" }, code);
  assert.equal(mutatedCode, code.replace(/= size;\n}\n$/, "= size + 1;\n}\n"));
  assert.throws(
    () => withFault({ ...fault, symbol: "Box.size" }, code),
    {
      message:
        "Cannot make the fault 'grows': its text stands 0 times in Box.size of box.ts, not once",
    },
  );
  assert.throws(
    () => withFault({ ...fault, symbol: "Box.grow" }, code),
    { message: "Cannot make the fault 'grows': box.ts has no symbol Box.grow" },
  );
});

test("the table of states in the source has the moves that the simulation checks", () => {
  const path = new URL("../../runtime/delivery/active_delivery.ts", import.meta.url);
  // Read the `text` block in that file's comment, without its heading row. A row has a state and,
  // after two or more spaces, the states that may follow it, perhaps with a remark in parentheses.
  const table = /```text\n.*\n([^]*?) \* ```/.exec(readFileSync(path, "utf8"))![1]!;
  const rows = table.trim().split("\n").map((row) => {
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
