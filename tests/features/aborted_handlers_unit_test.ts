/**
 * Tests handlers whose signal aborts (`features/idempotency/doubtful_marks.ts` and
 * `features/jobs/handler_calls.ts`). Either the work is done eventually, or the message is a dead
 * letter, or the warning `abortIgnored` names the job.
 *
 * A _habit_ is a common way to write a handler. Each habit sends three mails per message, and the
 * signal aborts while the second mail is being sent.
 *
 * Three habits cause no warning by design, and are not tested: swallowing an error without an
 * abort, reporting progress late and then throwing, and changing a batch's data inside a user's
 * middleware.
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
  /** Sends a mail. Rejects if `signal` is given and aborts. */
  send(mail: Mail, signal?: AbortSignal): Promise<void>;
  /** In a job, reports that `count` more mails are done. */
  reportProgress(count: number): void;
}

interface Habit {
  readonly name: string;
  readonly returnsAfterAbort?: true;
  readonly reportsProgressAfterAbort?: true;
  run(work: Work): Promise<void>;
}

const HABITS: readonly Habit[] = [{
  name: "throws",
  async run({ mails, signal, send, reportProgress }) {
    for (const mail of mails) {
      await send(mail, signal).catch(() => {});
      signal.throwIfAborted();
      reportProgress(1);
    }
  },
}, {
  name: "returns",
  returnsAfterAbort: true,
  async run({ mails, signal, send, reportProgress }) {
    for (const mail of mails) {
      await send(mail);
      if (signal.aborted) return;
      reportProgress(1);
    }
  },
}, {
  name: "breaks out of its loop",
  returnsAfterAbort: true,
  reportsProgressAfterAbort: true,
  async run({ mails, signal, send, reportProgress }) {
    for (const mail of mails) {
      if (signal.aborted) break;
      await send(mail);
    }
    reportProgress(mails.length);
  },
}, {
  name: "ignores the signal",
  returnsAfterAbort: true,
  reportsProgressAfterAbort: true,
  async run({ mails, send, reportProgress }) {
    for (const mail of mails) {
      await send(mail);
      reportProgress(1);
    }
  },
}, {
  name: "catches each error",
  returnsAfterAbort: true,
  reportsProgressAfterAbort: true,
  async run({ mails, signal, send, reportProgress }) {
    for (const mail of mails) {
      await send(mail, signal).catch(() => {});
      reportProgress(1);
    }
  },
}, {
  name: "uses Promise.all",
  async run({ mails, signal, send, reportProgress }) {
    await Promise.all(mails.map((mail) => send(mail, signal)));
    reportProgress(mails.length);
  },
}, {
  name: "uses Promise.allSettled",
  returnsAfterAbort: true,
  reportsProgressAfterAbort: true,
  async run({ mails, signal, send, reportProgress }) {
    await Promise.allSettled(mails.map((mail) => send(mail, signal)));
    reportProgress(mails.length);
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

const SCENARIOS = (["message", "batch", "job"] as const).flatMap((kind) =>
  (["timeout", "forced stop"] as const).flatMap((abort) =>
    [false, true].map((isIdempotent) => ({ kind, abort, isIdempotent }))
  )
);
type Scenario = typeof SCENARIOS[number];

function registerHandler(
  { bq, jobs }: Client,
  { kind }: Scenario,
  { run }: Habit,
  send: Work["send"],
): void {
  const runAll = (mails: Mail[], signal: AbortSignal) =>
    run({ mails, signal, send, reportProgress() {} });
  if (kind === "message") {
    bq.handle<Mailing>(JOB, ({ mails }, { signal }) => runAll(mails, signal));
  } else if (kind === "batch") {
    bq.handleBatch<Mailing>(JOB, (items, { signal }) => {
      return runAll(items.flatMap(({ data }) => data.mails), signal);
    }, { maxWaitMs: 0 });
  } else {
    jobs.handle<Mailing>(JOB, ({ mails }, { signal, progress, lastProgress }) => {
      let position = Number(lastProgress ?? 0);
      const reportProgress = (count: number): void => {
        position += count;
        progress(position);
      };
      return run({ mails: mails.slice(position), signal, send, reportProgress });
    });
  }
}

const mailsOf = (id: string): Mail[] =>
  ["first", "slow", "last"].map((name) => ({ to: `${name} of ${id}` }));

function assertNoSilentLoss(habit: Habit, scenario: Scenario): Promise<void> {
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
    if (scenario.isIdempotent) bq.use(idempotent(new InMemoryStore({ clock }), { clock }));
    registerHandler(worker, scenario, habit, send);
    const ids = scenario.kind === "batch" ? ["a", "b", "c"] : ["a"];
    for (const messageId of ids) {
      const publisher = scenario.kind === "job" ? jobs : bq;
      await publisher.publish(JOB, { mails: mailsOf(messageId) }, { messageId });
    }

    // The slow mail hangs until the forced stop or the timeout has aborted the signal.
    const force = new AbortController();
    const running = bq.run({ forceSignal: force.signal });
    await clock.advance(TIMEOUT_MS / 2);
    if (scenario.abort === "forced stop") force.abort();
    await clock.advance(TIMEOUT_MS / 2 + 1);

    // Mail can be sent again. A stopped worker restarts, so that the message can run again.
    recovery.resolve();
    if (force.signal.aborted) void running.then(() => bq.run());
    await clock.advance(10_000);

    // Skipped work counts as done if a job reports progress for it.
    const warnings = seen.of("warning").filter(({ code }) => code === "abortIgnored");
    const mayLoseWork = scenario.kind === "job" && habit.reportsProgressAfterAbort;
    // Every handler here reads its signal, so `idempotent()` cannot trust a return after the abort.
    const isInDoubt = scenario.kind !== "job" && scenario.isIdempotent && habit.returnsAfterAbort;
    assert.equal(seen.of("deadLettered").length, isInDoubt ? ids.length : 0);
    if (isInDoubt) return assert.deepEqual(warnings, []);
    for (const id of ids) {
      const warningsForId = warnings.filter(({ message }) => message.includes(`'${id}'`));
      assert.equal(
        warningsForId.length,
        mayLoseWork ? 1 : 0,
        `${warningsForId.length} warnings name '${id}'`,
      );
      if (mayLoseWork) assert.match(warningsForId[0]!.message, /throwIfAborted/);
      else assert.deepEqual(mailsOf(id).filter(({ to }) => !sent.has(to)), []);
    }
    assert.equal(seen.of("handled").length, ids.length);
  });
}

for (const habit of HABITS) {
  for (const scenario of SCENARIOS) {
    const subject = `${scenario.isIdempotent ? "an idempotent" : "a"} ${scenario.kind} handler`;
    test(`after a ${scenario.abort}, ${subject} that ${habit.name} loses no work silently`, () =>
      assertNoSilentLoss(habit, scenario));
  }
}
