/**
 * Each check of repeats, order and cost fires on a made-up ledger, and is silent on a healthy one.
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

/** Makes up a ledger. Its lines are those of the first worker, and after a kill those of the successor. */
class Script {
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
    this.ledger.enter({ ...entry, worker: deaths.length, atMs: lines.length });
    return this;
  }

  begin(serials: number[], window = 10): this {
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

  together(serials: number[], window = 10): this {
    this.begin(serials, window);
    for (const n of serials) this.write({ is: "done", n });
    return this;
  }

  oneByOne(serials: number[], window = 10): this {
    for (const n of serials) this.together([n], window);
    return this;
  }

  kill({ held = 10, published = 1_000 } = {}): this {
    this.write({ is: "holds", count: held });
    this.ledger.deaths.push({ worker: this.ledger.deaths.length, published });
    return this;
  }

  deadLetter(n: number): this {
    this.#records.push(JSON.stringify({ data: { n } }));
    return this;
  }

  findings(left = 0): Record<string, readonly unknown[]> {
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

const upTo = (length: number): number[] => Array.from({ length }, (_, n) => n);

test("a kill excuses as many repeats as its worker held, and no more", () => {
  const after = (held: number) =>
    new Script().together([0, 1, 2]).kill({ held }).together([0, 1, 2]).findings();
  assert.deepEqual(after(3), {});
  assert.deepEqual(after(2), { "repeated after a kill": [2] });
});

test("each of several kills excuses only the repeats of its own worker", () => {
  const script = new Script({ event: "three kills" })
    .together([0, 1]).kill({ held: 100 })
    .together([2, 3]).kill({ held: 1 })
    .together([0, 1, 2, 3]);
  assert.deepEqual(script.findings(), { "repeated after a kill": [3] });
});

test("a kill does not excuse a repeat by a worker that lives, or a message that is left", () => {
  const script = new Script().kill().together([0, 1]).together([1, 2]);
  assert.deepEqual(script.findings(1), { "repeated": [1], "would run again": ["?"] });
});

test("each kill excuses one more run of a message that had a copy for its retry", () => {
  const retried = () => new Script().begin([7]).write({ is: "failed", n: 7 }).kill();
  assert.deepEqual(retried().oneByOne([7, 7]).findings(), {});
  assert.deepEqual(retried().oneByOne([7, 7, 7]).findings(), { repeated: [7] });
});

// With the companion, the serials 4, 14, 24 and so on are timers.
test("a kill excuses one more run of 50 timers, beyond what their worker held", () => {
  const repeating = (serials: number[]) =>
    new Script({ feature: "the companion" })
      .together(serials).kill({ held: 1 }).together([...new Set(serials)]).findings();
  assert.deepEqual(repeating([4, 14, 0]), {});
  assert.deepEqual(repeating([4, 0, 1]), { "repeated after a kill": [1] });
  assert.deepEqual(repeating([0, 4, 4]), { "repeated after a kill": [4] });
  assert.deepEqual(repeating([0, ...upTo(51).map((n) => 10 * n + 4)]), {
    "repeated after a kill": [504],
  });
});

test("on a quorum queue, the third kill may have met the copy of any message", () => {
  const killed = (times: number) => {
    const script = new Script({ setUp: "rabbitmq quorum" });
    for (let n = 0; n < times; n++) script.kill();
    return script.together([0, 1]).together([0, 1]).findings();
  };
  assert.deepEqual(killed(2), { repeated: [0, 1] });
  assert.deepEqual(killed(3), {});
});

test("after a kill, a lost lease excuses the repeat of its own message only", () => {
  const script = new Script().kill().together([0, 1]).together([0, 1])
    .write({ is: "event", type: "leaseLost", text: "", messageId: "id-0" });
  assert.deepEqual(script.findings(), { repeated: [1] });
});

test("a dropped connection excuses a repeat, but not a loss", () => {
  const script = new Script({ event: "a silent drop" }).oneByOne([0, 0]).begin([1]);
  assert.deepEqual(script.findings(), { lost: [1] });
});

// With ten handlers, the serials 0, 6, 12 and so on have one key.
test("with perKey, only as many messages as the killed worker held may come late", () => {
  const after = (held: number) =>
    new Script({ feature: "perKey" }).kill({ held }).oneByOne([12, 0, 6]).findings();
  assert.deepEqual(after(2), {});
  assert.deepEqual(after(1), { "out of order": ["6 after 12"] });
});

test("with perKey, the order holds before a kill, and among messages that are published after it", () => {
  const script = new Script({ feature: "perKey" })
    .oneByOne([6, 0]).kill({ published: 12 }).oneByOne([18, 12]);
  assert.deepEqual(script.findings(), { "out of order": ["0 after 6", "12 after 18"] });
});

test("where the broker keeps the order of a key, a kill excuses no late message", () => {
  const script = new Script({ setUp: "sqs fifo" }).kill().oneByOne([6, 0]);
  assert.deepEqual(script.findings(), { "out of order": ["0 after 6"] });
});

test("with perKey, a requeue to the tail at a pause is out of order", () => {
  const script = new Script({ feature: "perKey", event: "pauses" }).oneByOne([0, 12, 6]);
  assert.deepEqual(script.findings(), { "out of order": ["6 after 12"] });
});

test("a quorum queue may change the order from the second pause on, if the worker has warned", () => {
  const paused = { is: "event", type: "paused", text: "" } as const;
  const script = new Script({ setUp: "rabbitmq quorum", feature: "perKey", event: "pauses" })
    .write(paused).oneByOne([6, 0]).write(paused).oneByOne([18, 12]);
  assert.deepEqual(script.findings(), { "out of order": ["0 after 6", "12 after 18"] });
  script.write({ is: "event", type: "warning", code: "promiseLimited", text: "" });
  assert.deepEqual(script.findings(), { "out of order": ["0 after 6"] });
});

test("after one kill, a message ran alone when its worker had room for it only", () => {
  const killed = () => new Script().begin([0, 1]).kill();
  assert.deepEqual(killed().oneByOne([0, 1], 1).findings(), { "ran alone": [0, 1] });
  assert.deepEqual(killed().oneByOne([0, 1], 10).findings(), {});
  assert.deepEqual(killed().together([0, 1], 1).findings(), {});
});

test("whatever the window says, at most a tenth of 200 interrupted messages may run alone", () => {
  const all = upTo(200);
  const after = (alone: number) =>
    new Script({ handlers: 200 }).begin(all).kill()
      .oneByOne(all.slice(0, alone), 200).together(all.slice(alone), 200).findings();
  assert.deepEqual(after(20), {});
  assert.deepEqual(after(21), { "ran alone": upTo(21) });
});

test("a message that may have been in two crashes may run alone", () => {
  const script = new Script({ event: "three kills" })
    .kill({ published: 1 }).kill({ published: 2 }).oneByOne([0, 1], 1);
  assert.deepEqual(script.findings(), { "ran alone": [1] });
});

test("kills from outside excuse the dead letter of a message only if it ran alone at two of them", () => {
  const after = (second: number[]) =>
    new Script({ event: "three kills" })
      .begin([0]).kill().begin(second).kill().together([1, 2]).deadLetter(0).findings();
  assert.deepEqual(after([0]), {});
  assert.deepEqual(after([0, 1]), { "healthy dead letters": [0] });
});

test("the audit reports the messages that a busy worker kept from an idle one", () => {
  const script = new Script({ event: "a long job" });
  script.ledger.hoarded.push(4, 5);
  assert.deepEqual(script.findings(), { hoarded: [4, 5] });
});

test("the audit reports a publisher and a worker that stayed cut off as two checks", () => {
  const script = new Script({ event: "a silent drop" });
  script.ledger.cutOff.push("publisher", "worker");
  assert.deepEqual(script.findings(), {
    "publisher cut off": ["publisher"],
    "worker cut off": ["worker"],
  });
});
