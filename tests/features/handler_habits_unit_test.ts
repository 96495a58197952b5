/**
 * Handlers as people write them, at an abort: the work is done, or a warning names the message.
 *
 * Three habits stay silent by design, and have no row: an error that is swallowed without an abort,
 * late progress followed by a throw, and a batch's changed data inside a middleware of the user.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { idempotent, InMemoryStore } from "@bq/core/idempotency";
import { test } from "../fixtures/harness.ts";
import { type Client, JOB, withJobs } from "./jobs/fixture.ts";

const TIMEOUT_MS = 1_000;

type Mail = { to: string };
type Mailing = { mails: Mail[] };

interface Work extends Mailing {
  readonly signal: AbortSignal;
  /** Rejects at the abort of a signal, if it gets one. */
  send(mail: Mail, signal?: AbortSignal): Promise<void>;
  /** In a job, moves the checkpoint on by some mails. */
  advance(count: number): void;
}

interface Habit {
  readonly name: string;
  /** True when it returns after the abort. */
  readonly returns?: true;
  /** True when it reports progress after the abort. */
  readonly advancesLate?: true;
  run(work: Work): Promise<void>;
}

const HABITS: readonly Habit[] = [{
  name: "throws",
  async run({ mails, signal, send, advance }) {
    for (const mail of mails) {
      await send(mail, signal).catch(() => {});
      signal.throwIfAborted();
      advance(1);
    }
  },
}, {
  name: "returns",
  returns: true,
  async run({ mails, signal, send, advance }) {
    for (const mail of mails) {
      await send(mail);
      if (signal.aborted) return;
      advance(1);
    }
  },
}, {
  name: "breaks out of its loop",
  returns: true,
  advancesLate: true,
  async run({ mails, signal, send, advance }) {
    for (const mail of mails) {
      if (signal.aborted) break;
      await send(mail);
    }
    advance(mails.length);
  },
}, {
  name: "goes on to the end",
  returns: true,
  advancesLate: true,
  async run({ mails, send, advance }) {
    for (const mail of mails) {
      await send(mail);
      advance(1);
    }
  },
}, {
  name: "catches each error",
  returns: true,
  advancesLate: true,
  async run({ mails, signal, send, advance }) {
    for (const mail of mails) {
      await send(mail, signal).catch(() => {});
      advance(1);
    }
  },
}, {
  name: "uses Promise.all",
  async run({ mails, signal, send, advance }) {
    await Promise.all(mails.map((mail) => send(mail, signal)));
    advance(mails.length);
  },
}, {
  name: "uses Promise.allSettled",
  returns: true,
  advancesLate: true,
  async run({ mails, signal, send, advance }) {
    await Promise.allSettled(mails.map((mail) => send(mail, signal)));
    advance(mails.length);
  },
}, {
  name: "changes its data",
  async run({ mails, signal, send }) {
    for (const mail of mails) {
      const { to } = mail;
      mail.to = "nobody";
      await send({ to }, signal);
    }
  },
}];

const CELLS = (["message", "batch", "job"] as const).flatMap((kind) =>
  (["timeout", "forced stop"] as const).flatMap((abort) =>
    [false, true].map((isIdempotent) => ({ kind, abort, isIdempotent }))
  )
);
type Cell = typeof CELLS[number];

function register({ bq, jobs }: Client, { kind }: Cell, { run }: Habit, send: Work["send"]): void {
  const runAll = (mails: Mail[], signal: AbortSignal) => run({ mails, signal, send, advance() {} });
  if (kind === "message") {
    bq.handle<Mailing>(JOB, ({ mails }, { signal }) => runAll(mails, signal));
  } else if (kind === "batch") {
    bq.handleBatch<Mailing>(JOB, (items, { signal }) => {
      return runAll(items.flatMap(({ data }) => data.mails), signal);
    }, { maxWaitMs: 0 });
  } else {
    jobs.handle<Mailing>(JOB, ({ mails }, { signal, progress, lastProgress }) => {
      let position = Number(lastProgress ?? 0);
      const advance = (count: number): void => progress(position += count);
      return run({ mails: mails.slice(position), signal, send, advance });
    });
  }
}

const mailsOf = (id: string): Mail[] =>
  ["first", "slow", "last"].map((name) => ({ to: `${name} of ${id}` }));

function check(habit: Habit, cell: Cell): Promise<void> {
  const options = { handlerTimeoutMs: TIMEOUT_MS, retry: { baseMs: 2_000 } };
  return withJobs(options, async ({ client, clock }) => {
    const sent = new Set<string>();
    const recovery = Promise.withResolvers<void>();
    const send: Work["send"] = async ({ to }, signal) => {
      signal?.throwIfAborted();
      if (to.startsWith("slow")) {
        await new Promise((resolve, reject) => {
          void recovery.promise.then(resolve);
          signal?.addEventListener("abort", () => reject(signal.reason));
        });
      }
      sent.add(to);
    };
    const worker = client();
    const { bq, jobs, seen } = worker;
    if (cell.isIdempotent) bq.use(idempotent(new InMemoryStore({ clock }), { clock }));
    register(worker, cell, habit, send);
    const ids = cell.kind === "batch" ? ["a", "b", "c"] : ["a"];
    for (const messageId of ids) {
      const publisher = cell.kind === "job" ? jobs : bq;
      await publisher.publish(JOB, { mails: mailsOf(messageId) }, { messageId });
    }

    const force = new AbortController();
    const running = bq.run({ forceSignal: force.signal });
    await clock.advance(TIMEOUT_MS / 2);
    if (cell.abort === "forced stop") force.abort();
    await clock.advance(TIMEOUT_MS / 2 + 1);
    recovery.resolve();
    if (force.signal.aborted) void running.then(() => bq.run());
    await clock.advance(10_000);

    const warnings = seen.of("warning").filter(({ code }) => code === "abortIgnored");
    const mayLose = cell.kind === "job" ? habit.advancesLate : habit.returns && cell.isIdempotent;
    for (const id of ids) {
      const own = warnings.filter(({ message }) => message.includes(`'${id}'`));
      assert.equal(own.length, mayLose ? 1 : 0, `warnings of '${id}'`);
      if (mayLose) assert.match(own[0]!.message, /throwIfAborted/);
      else assert.deepEqual(mailsOf(id).filter(({ to }) => !sent.has(to)), []);
    }
    assert.equal(seen.of("handled").length, ids.length);
  });
}

for (const habit of HABITS) {
  for (const cell of CELLS) {
    const subject = `${cell.isIdempotent ? "an idempotent" : "a"} ${cell.kind} handler`;
    test(`${subject} that ${habit.name} hides no lost work at a ${cell.abort}`, () =>
      check(habit, cell));
  }
}
