/**
 * Tests that `audit.ts` and `costs.ts` report repeats, reordering and costs in a scripted _ledger_
 * (the record of what a trial's workers did), and report nothing that the promises allow.
 *
 * Messages are identified by _serial_: their number in publish order. The audit _excuses_ a repeat
 * or a late message if a fault explains it. A worker's _window_ is the number of messages that it
 * has room for, and a message _runs alone_ if no other handler overlaps with it.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { test } from "../fixtures/harness.ts";
import { audit } from "./audit.ts";
import { Ledger } from "./ledger.ts";
import { bookingOf, type Entry, traceIdOf } from "./plan.ts";
import { SET_UP_BY_NAME } from "./setups.ts";
import type { Trial } from "./trial.ts";

/** Builds a ledger step by step. Each kill starts a new worker, which writes the later entries. */
class LedgerScript {
  readonly ledger = new Ledger();
  readonly #trial: Trial;
  readonly #records: string[] = [];

  constructor(trial: Partial<Trial> = {}) {
    this.#trial = {
      setUp: "redis legacy",
      feature: "plain",
      event: "a kill",
      handlers: 10,
      ...trial,
    };
  }

  write(entry: Entry): this {
    const { deaths, lines } = this.ledger;
    this.ledger.append({ ...entry, worker: deaths.length, atMs: lines.length });
    return this;
  }

  /** Confirms the messages' publishes and starts their handlers, without finishing them. */
  begin(serials: number[], { window = 10 } = {}): this {
    for (const n of serials) {
      this.ledger.confirmed.set(`id-${n}`, n);
      this.write({ is: "window", n, size: window });
      this.write({
        is: "begun",
        n,
        secret: bookingOf(n, this.#trial).secret,
        traceId: traceIdOf(n),
      });
    }
    return this;
  }

  runConcurrently(serials: number[], { window = 10 } = {}): this {
    this.begin(serials, { window });
    for (const n of serials) this.write({ is: "done", n });
    return this;
  }

  runSequentially(serials: number[], { window = 10 } = {}): this {
    for (const n of serials) this.runConcurrently([n], { window });
    return this;
  }

  /**
   * Kills the worker, which held `held` messages. Only serials below `published` existed by then.
   */
  kill({ held = 10, published = 1_000 } = {}): this {
    this.write({ is: "holds", count: held });
    this.ledger.deaths.push({ worker: this.ledger.deaths.length, published });
    return this;
  }

  deadLetter(n: number): this {
    this.#records.push(JSON.stringify({ data: { n } }));
    return this;
  }

  /** Returns what each failed check found. `left` is the number of messages still on the queue. */
  findings({ left = 0 } = {}): Record<string, readonly unknown[]> {
    const trial = this.#trial;
    const findings = audit({
      plan: { trial, culprit: -1 },
      setUp: SET_UP_BY_NAME[trial.setUp],
      ledger: this.ledger,
      records: this.#records,
      left,
    });
    return Object.fromEntries(findings.map(({ check, found }) => [check, found]));
  }
}

const serialsBelow = (length: number): number[] => Array.from({ length }, (_, n) => n);

test("a kill excuses as many repeats as its worker held, and no more", () => {
  const auditThreeRepeats = ({ held }: { held: number }) =>
    new LedgerScript().runConcurrently([0, 1, 2]).kill({ held }).runConcurrently([0, 1, 2])
      .findings();
  assert.deepEqual(auditThreeRepeats({ held: 3 }), {});
  assert.deepEqual(auditThreeRepeats({ held: 2 }), { "repeated after a kill": [2] });
});

test("each of several kills excuses only the repeats of its own worker", () => {
  const script = new LedgerScript({ event: "three kills" })
    .runConcurrently([0, 1]).kill({ held: 100 })
    .runConcurrently([2, 3]).kill({ held: 1 })
    .runConcurrently([0, 1, 2, 3]);
  // The second worker held one message, which excuses the repeat of 2 but not of 3.
  assert.deepEqual(script.findings(), { "repeated after a kill": [3] });
});

test("a kill does not excuse a repeat by a surviving worker, or a message left on the queue", () => {
  const script = new LedgerScript().kill().runConcurrently([0, 1]).runConcurrently([1, 2]);
  // The audit knows only how many messages are left, so it lists each as "?".
  assert.deepEqual(script.findings({ left: 1 }), { "repeated": [1], "would run again": ["?"] });
});

test("each kill excuses one extra run of a message that was republished for a retry", () => {
  const killedAfterFailure = () =>
    new LedgerScript().begin([7]).write({ is: "failed", n: 7 }).kill();
  assert.deepEqual(killedAfterFailure().runSequentially([7, 7]).findings(), {});
  assert.deepEqual(killedAfterFailure().runSequentially([7, 7, 7]).findings(), { repeated: [7] });

  const killedTwice = () => killedAfterFailure().kill();
  assert.deepEqual(killedTwice().runSequentially([7, 7, 7]).findings(), {});
  assert.deepEqual(killedTwice().runSequentially([7, 7, 7, 7]).findings(), { repeated: [7] });
});

// With the companion, the serials 4, 14, 24 and so on are timers (delayed messages). A kill excuses
// one extra run of up to 50 timers, the size of one release, on top of what the worker held.
const TIMER_CASES = [
  {
    what: "excuses repeats of that message and two timers",
    handledBeforeKill: [4, 14, 0],
    expected: {},
  },
  {
    what: "does not excuse the repeat of a second message that is not a timer",
    handledBeforeKill: [4, 0, 1],
    expected: { "repeated after a kill": [1] },
  },
  {
    what: "does not excuse a second repeat of the same timer",
    handledBeforeKill: [0, 4, 4],
    expected: { "repeated after a kill": [4] },
  },
  {
    what: "excuses repeats of 50 timers, but not of the 51st",
    handledBeforeKill: [0, ...serialsBelow(51).map((n) => 10 * n + 4)],
    expected: { "repeated after a kill": [504] },
  },
];

for (const { what, handledBeforeKill, expected } of TIMER_CASES) {
  test(`with a companion, killing a worker that held one message ${what}`, () => {
    const script = new LedgerScript({ feature: "the companion" })
      .runConcurrently(handledBeforeKill)
      .kill({ held: 1 })
      .runConcurrently([...new Set(handledBeforeKill)]);
    assert.deepEqual(script.findings(), expected);
  });
}

test("on a quorum queue, three kills excuse a repeat of any message, but two do not", () => {
  // After two deliveries, a message is requeued as a copy. The next kill can leave both.
  const auditAfterKills = (times: number) => {
    const script = new LedgerScript({ setUp: "rabbitmq quorum" });
    for (let n = 0; n < times; n++) script.kill();
    return script.runConcurrently([0, 1]).runConcurrently([0, 1]).findings();
  };
  assert.deepEqual(auditAfterKills(2), { repeated: [0, 1] });
  assert.deepEqual(auditAfterKills(3), {});
});

test("after a kill, a lost lease excuses the repeat of its own message only", () => {
  const script = new LedgerScript().kill().runConcurrently([0, 1]).runConcurrently([0, 1])
    .write({ is: "event", type: "leaseLost", text: "", messageId: "id-0" });
  assert.deepEqual(script.findings(), { repeated: [1] });
});

test("a dropped connection excuses a repeat, but not a loss", () => {
  const script = new LedgerScript({ event: "a silent drop" }).runSequentially([0, 0]).begin([1]);
  assert.deepEqual(script.findings(), { lost: [1] });
});

// In the ordering tests below, there are six tenants, so the serials 0, 6, 12 and 18 share a key.
test("with perKey, only as many messages as the killed worker held may run late", () => {
  const auditTwoLateMessages = ({ held }: { held: number }) =>
    new LedgerScript({ feature: "perKey" }).kill({ held }).runSequentially([12, 0, 6]).findings();
  assert.deepEqual(auditTwoLateMessages({ held: 2 }), {});
  assert.deepEqual(auditTwoLateMessages({ held: 1 }), { "out of order": ["6 after 12"] });
});

test("with perKey, a kill excuses no reordering before it, or among messages published after it", () => {
  const script = new LedgerScript({ feature: "perKey" })
    .runSequentially([6, 0]).kill({ published: 12 }).runSequentially([18, 12]);
  assert.deepEqual(script.findings(), { "out of order": ["0 after 6", "12 after 18"] });
});

test("if the broker orders messages by key, a kill excuses no late message", () => {
  const script = new LedgerScript({ setUp: "sqs fifo" }).kill().runSequentially([6, 0]);
  assert.deepEqual(script.findings(), { "out of order": ["0 after 6"] });
});

test("with perKey, a message that a pause requeues to the tail is reported as out of order", () => {
  const script = new LedgerScript({ feature: "perKey", event: "pauses" }).runSequentially([
    0,
    12,
    6,
  ]);
  assert.deepEqual(script.findings(), { "out of order": ["6 after 12"] });
});

test("a quorum queue may change the order from the second pause on, if the worker has warned", () => {
  const paused = { is: "event", type: "paused", text: "" } as const;
  const script = new LedgerScript({ setUp: "rabbitmq quorum", feature: "perKey", event: "pauses" })
    .write(paused).runSequentially([6, 0]).write(paused).runSequentially([18, 12]);
  assert.deepEqual(script.findings(), { "out of order": ["0 after 6", "12 after 18"] });

  // The warning excuses only the reordering that followed the second pause.
  script.write({ is: "event", type: "warning", code: "promiseLimited", text: "" });
  assert.deepEqual(script.findings(), { "out of order": ["0 after 6"] });
});

test("after one kill, a message that runs alone is reported if the worker's window was 1", () => {
  const killedWhileRunning = () => new LedgerScript().begin([0, 1]).kill();
  assert.deepEqual(killedWhileRunning().runSequentially([0, 1], { window: 1 }).findings(), {
    "ran alone": [0, 1],
  });
  assert.deepEqual(killedWhileRunning().runSequentially([0, 1], { window: 10 }).findings(), {});
  assert.deepEqual(killedWhileRunning().runConcurrently([0, 1], { window: 1 }).findings(), {});
});

test("even with a large window, at most a tenth of 200 interrupted messages may run alone", () => {
  const all = serialsBelow(200);
  const auditWith = ({ alone }: { alone: number }) =>
    new LedgerScript({ handlers: 200 }).begin(all).kill()
      .runSequentially(all.slice(0, alone), { window: 200 })
      .runConcurrently(all.slice(alone), { window: 200 })
      .findings();
  assert.deepEqual(auditWith({ alone: 20 }), {});
  assert.deepEqual(auditWith({ alone: 21 }), { "ran alone": serialsBelow(21) });
});

test("a message that may have been in two crashes may run alone", () => {
  const script = new LedgerScript({ event: "three kills" })
    .kill({ published: 1 }).kill({ published: 2 }).runSequentially([0, 1], { window: 1 });
  // Message 0 was published before both kills, and message 1 only before the second.
  assert.deepEqual(script.findings(), { "ran alone": [1] });
});

test("external kills excuse a dead letter only if its message was running alone during two of them", () => {
  const auditWith = ({ runningAtSecondKill }: { runningAtSecondKill: number[] }) =>
    new LedgerScript({ event: "three kills" })
      .begin([0]).kill()
      .begin(runningAtSecondKill).kill()
      .runConcurrently([1, 2]).deadLetter(0).findings();
  assert.deepEqual(auditWith({ runningAtSecondKill: [0] }), {});
  assert.deepEqual(auditWith({ runningAtSecondKill: [0, 1] }), { "healthy dead letters": [0] });
});

test("the audit reports the messages that a busy worker kept from an idle one", () => {
  const script = new LedgerScript({ event: "a long job" });
  script.ledger.hoarded.push(4, 5);
  assert.deepEqual(script.findings(), { hoarded: [4, 5] });
});

test("the audit reports how long CPU-bound handlers kept the event loop's timers from firing", () => {
  const script = new LedgerScript({ event: "handlers that compute" })
    .write({ is: "starved", forMs: 1_500 });
  assert.deepEqual(script.findings(), { starved: ["for 1500 ms"] });
});

test("the audit reports a publisher and a worker that did not recover as separate findings", () => {
  const script = new LedgerScript({ event: "a silent drop" });
  script.ledger.cutOff.push("publisher", "worker");
  assert.deepEqual(script.findings(), {
    "publisher cut off": ["publisher"],
    "worker cut off": ["worker"],
  });
});
