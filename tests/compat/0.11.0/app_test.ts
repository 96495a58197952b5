// deno-lint-ignore-file no-explicit-any
/**
 * A program written against what release 0.11.0 added to the API and to the command `bq`. Never
 * adapt it to a change of the library. More keys in a result are allowed, and wording is not
 * compared.
 *
 * @module
 * @level short
 */

import {
  BabelQueue,
  type BabelQueueOptions,
  defineMessage,
  DependencyError,
  logEvents,
  memory,
} from "@bq/core";
import { AesGcmCipher, gdpr } from "@bq/core/gdpr";
import { Jobs } from "@bq/core/jobs";
import * as ops from "@bq/core/operations";
import { drain } from "@bq/core/testing";
import { type Settlement, systemClock, type Transport } from "@bq/core/transport";
import { inspector } from "@bq/cli/inspector";
import { redis } from "@bq/redis";
import { toStandardJsonSchema } from "@valibot/to-json-schema";
import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import process from "node:process";
import * as v from "valibot";
import { z } from "zod";
import { run } from "@bq/cli";
import { Readable } from "node:stream";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { eventually, test } from "../../fixtures/harness.ts";

const until = (holds: () => unknown, timeoutMs: number) =>
  eventually(async () => Boolean(await holds()), { timeoutMs }).catch(() => false);
const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));
const OWN = { own: true }, ignore = await brokers.absentRedis(OWN);
/** Workers and clients of a check may outlive it for a moment. */
const check = (name: string, run: () => unknown): void =>
  test(name, async () => void await run(), { sanitize: false, ignore, timeoutMs: 300_000 });
const same: (got: unknown, wanted: unknown) => void = assert.deepEqual;
/** `got` has every member of `wanted`, at any depth, and may have more. Lists have the same length, and a pattern matches a text. */
function has(got: any, wanted: any, at = "result"): void {
  if (wanted instanceof RegExp) return assert.match(got, wanted, `${at} does not match ${wanted}`);
  if (Object(wanted) !== wanted || Object(got) !== got) {
    return assert.equal(got, wanted, `${at} is ${String(got)}, not ${String(wanted)}`);
  }
  if (Array.isArray(wanted)) has(got.length, wanted.length, `${at}.length`);
  for (const name of Object.keys(wanted)) has(got[name], wanted[name], `${at}.${name}`);
}
const URN = "urn:babel:users:export",
  PART = "urn:babel:photos:resize",
  ZIP = "urn:babel:albums:zip",
  HOUR = 3_600_000,
  nothing = () => {};
const soon = async (holds: () => unknown) =>
  assert.ok(await until(holds, 30_000), `never: ${holds}`);
let server: brokers.RunningBroker, dir: string;
brokers.aroundFile(async () => {
  if (ignore) return;
  server = await brokers.startRedis(OWN);
  dir = mkdtempSync(`${process.cwd()}/.out/bq-`);
}, async () => {
  if (ignore) return;
  await server.stop();
  rmSync(dir, { recursive: true, force: true });
});
/** Each database of the server is used by one sub-check. */
const db = (number: number) => `redis://${new URL(server.url).host}/${number}`;

/** Runs `work` with a client on the queue "orders", then closes it. */
async function app(
  options: BabelQueueOptions,
  work: (bq: BabelQueue) => unknown,
  transport: Transport = memory(),
) {
  const bq = new BabelQueue(transport, {
    queue: "orders",
    deadLetter: { stack: true },
    maxAttempts: 2,
    retry: { baseMs: 0 },
    shutdownTimeoutMs: 2_000,
    onEvent: nothing,
    ...options,
  });
  await Promise.resolve().then(() => work(bq)).finally(() => bq.close());
}
/** Runs `work` with jobs that report progress in their first attempt, and fail if they have a `why`, which is the error's cause. A parent always fails. */
function withJobs(
  work: (it: any) => unknown,
  { transport, keep, ...options }: any = {},
  aheadMs = 0,
) {
  return app({
    companion: true,
    clock: { ...systemClock, now: () => Date.now() + aheadMs },
    ...options,
  }, (bq) => {
    const jobs = new Jobs(bq, keep).handle(ZIP, () => Promise.reject(new Error("incomplete"))),
      ran: string[] = [];
    for (const urn of [URN, PART]) {
      jobs.handle(urn, async ({ why }, ctx) => {
        if (ctx.attempt === 1) ran.push(ctx.messageId), await ctx.progress(40);
        return why
          ? Promise.reject(new Error("fetch failed", { cause: new Error(`${why}`) }))
          : "Ada";
      });
    }
    const states = (...ids: string[]) =>
        Promise.all(ids.map(async (id) => (await jobs.status(id))?.state)),
      once = () => bq.consume({ queue: "mail", waitMs: 0 }).then(() => bq.consume({ waitMs: 0 }));
    const end = async (
      id: string,
      why = "",
      { urn = URN, ...more }: any = {},
    ) => (aheadMs += 5,
      await jobs.publish(urn, { why }, { messageId: id, ...more }),
      await soon(async () => (await once(), /done|failed/.test(`${await states(id)}`))));
    const album = (id: string) =>
      end(id, "", {
        urn: ZIP,
        after: ["", "EFBIG"].map((why) => ({ message: PART, data: { why } })),
      });
    return work({ bq, jobs, ran, states, once, end, album, ahead: (ms: number) => aheadMs += ms });
  }, transport);
}

// ---- Jobs
const BLANK = {
  result: undefined,
  progress: undefined,
  lastProgress: undefined,
  error: undefined,
  cause: undefined,
};
for (
  const [name, transport] of [["memory", () => memory()], ["Redis", () => redis(db(1))]] as const
) {
  check(
    `erase on ${name}: a done job stays done, a failed one and all parts become cancelled, and none keeps data or is retried`,
    () =>
      withJobs(async ({ bq, jobs, ran, end, album }) => {
        await end("done"), await end("failed", "EPIPE"), await album("album");
        for (const id of ["done", "failed", "album", "album", "unknown"]) {
          same(await jobs.erase(id), true);
        }
        for (const id of [...ran, "album"]) {
          for (const job of [await jobs.status(id), await ops.findJob(bq, id)]) {
            has(job, { ...BLANK, state: id === "done" ? "done" : "cancelled" }, id);
          }
        }
        has([
          ran.length,
          await jobs.result("done"),
          await jobs.status("unknown"),
          await ops.planRetryJobs(bq, { queue: "orders" }),
          await bq.size("orders.dlq"),
        ], [4, undefined, undefined, { count: 0 }, { ready: 3 }]);
        await end("failed"), same(await jobs.result("failed"), "Ada");
      }, { transport: transport() }),
  );
}
check(
  "erase gives false until the message of a waiting job is dropped, and the job never runs",
  () =>
    withJobs(async ({ jobs, once, ran, states }) => {
      await jobs.publish(URN, {}, { messageId: "a" }),
        same([await jobs.erase("a"), await jobs.erase("a")], [false, false]),
        await once(),
        same([await jobs.erase("a"), await states("a"), ran], [true, ["cancelled"], []]);
    }),
);
check(
  "keepFailedMs keeps only failed jobs, follows keepMs by default, and is checked",
  async () => {
    for (
      const [keep, wanted] of [
        [{ keepFailedMs: 72 * HOUR }, [undefined, "failed"]],
        [{ keepMs: 72 * HOUR }, ["done", "failed"]],
        [{ keepMs: 72 * HOUR, keepFailedMs: HOUR }, ["done", undefined]],
        [{}, [undefined, undefined]],
      ] as const
    ) {
      await withJobs(async ({ bq, end, ahead, states }) => {
        await end("a"),
          await end("b", "EPIPE"),
          ahead(71 * HOUR),
          same(await states("a", "b"), wanted),
          has(await ops.planRetryJobs(bq, { urn: URN }), { count: wanted[1] ? 1 : 0 });
        ahead(2 * HOUR),
          same(await states("b"), [undefined]),
          assert.throws(() => new Jobs(bq, { keepFailedMs: 0 }), { code: "invalid_option" });
      }, { keep });
    }
  },
);
for (const stack of [true, false]) {
  check(
    `with stack: ${stack}, findJob and lastError have ${
      stack ? "the" : "no"
    } cause, the status never has it, and lastProgress is shown`,
    () =>
      withJobs(async ({ bq, jobs, states }) => {
        const cause = stack ? /EPIPE/ : undefined,
          lastError = async () =>
            (await ops.statuses(bq, { queues: ["orders"] }))[0]?.urns?.[0]?.lastError;
        await jobs.publish(URN, { why: "EPIPE" }, { messageId: "a" }),
          void bq.run().catch(nothing),
          await soon(async () => `${await states("a")}` === "failed" && await lastError());
        has([await ops.findJob(bq, "a"), await lastError()], [{
          cause,
          lastProgress: 40,
          progress: undefined,
          error: { message: "fetch failed" },
        }, { cause, message: "fetch failed" }]),
          assert.doesNotMatch(JSON.stringify(await jobs.status("a")), /EPIPE/);
      }, { deadLetter: { stack } }),
  );
}
check(
  "planRetryJobs: where tests the latest letter, max counts a family as one and no skipped job, and an id refuses both",
  () =>
    withJobs(async ({ bq, end, album }) => {
      await end("mended", "EPIPE"),
        await end("mended"),
        await end("a", "EPIPE"),
        await end("b", "EPIPE"),
        await end("b", "EACCES"),
        await end("c", "EPIPE"),
        await album("album");
      const ids = async (options: object) =>
        (await ops.planRetryJobs(bq, options)).sample.map(({ id }) => id).sort().join("");
      for (
        const [options, wanted] of [
          [{ where: "error~EPIPE" }, "ac"],
          [{ where: ops.parseFilter("data.why:EACCES") }, "b"],
          [{ where: "error~EPIPE", urn: PART }, ""],
          [{ where: "error~EPIPE", max: 1 }, "a"],
        ] as const
      ) same(await ids(options), wanted);
      for (
        const options of [{ max: 1 }, { where: "" }, { id: "a", max: 1 }, {
          id: "a",
          where: "EPIPE",
        }]
      ) await assert.rejects(ids(options), { code: "invalid_option" });
      has(await (await ops.planRetryJobs(bq, { where: "error~incomplete", max: 1 })).apply(), {
        done: 2,
      });
    }),
);

// ---- The command and the inspector
async function command(at: number, code: number, line: string): Promise<any[]> {
  const ran = { out: "", err: "" };
  const stream = (name: "out" | "err") => ({
    write: (part: string, done?: () => void) => (ran[name] += part, done?.(), true),
    on: nothing,
  });
  const ended = await run(line.split(" "), {
    stdin: Readable.from([]),
    stdout: stream("out"),
    stderr: stream("err"),
    env: { BQ_URL: db(at) },
    cwd: dir,
    signal: new AbortController().signal,
  });
  assert.equal(ended, code, `bq ${line} ended with ${ended}, not ${code}: ${ran.out}${ran.err}`);
  return ran.out.split("\n").filter(Boolean).map((one) =>
    line.includes("--json") ? JSON.parse(one) : one
  );
}
check(
  "bq jobs retry takes --where and --max, and bq jobs show and list have cause and lastProgress",
  () =>
    withJobs(async ({ end, states }) => {
      const cli = (code: number, line: string) => command(2, code, `jobs ${line} --json`);
      await end("a", "EACCES");
      for (const words of ["show a", "list --state failed"]) {
        has(await cli(0, words), [{ cause: /EACCES/, lastProgress: 40 }]);
      }
      await end("b", "EPIPE"), await end("c", "EPIPE");
      for (const words of ["a --max 1", "a --where EACCES", "--max 1", "--where="]) {
        await cli(2, `retry ${words} --yes`);
      }
      has([
        await cli(0, "retry --where error~EPIPE --dry-run"),
        await cli(0, "retry --where error~EPIPE --max 1 --yes"),
        await states(..."abc"),
      ], [[{ count: 2, done: 0 }], [{ done: 1 }], ["failed", "waiting", "failed"]]);
    }, { transport: redis(db(2)) }),
);
check(
  "the inspector's /retry?all=true plans for all or one URN, only with write and in its queues, and an id wins",
  () =>
    withJobs(async ({ bq, end, states }) => {
      const [reader, writer] = [false, true].map((write) =>
          inspector(bq, { authorize: () => true, queues: ["orders"], write })
        ),
        origin = "http://127.0.0.1";
      const post = (path: string, serve = writer!) =>
          serve(new Request(`${origin}/${path}`, { method: "POST", headers: { origin } })),
        waiting = async () => (await states(..."abcde")).map((state: string) => state[0]).join("");
      for (
        const [id, more] of Object.entries({
          a: {},
          b: { urn: PART },
          c: {},
          d: {},
          e: { queue: "mail" },
        })
      ) await end(id, "EPIPE", more);
      for (const refused of [post("retry?all=true", reader), post("retry")]) {
        assert.ok((await refused).status >= 400);
      }
      for (
        const [query, wanted] of [["&id=a", "wffff"], ["&urn=photos:*", "wwfff"], ["", "wwwwf"]]
      ) {
        const before = await waiting(),
          { search } = new URL(
            (await post(`retry?all=true${query}`)).headers.get("location")!,
            origin,
          );
        same(await waiting(), before),
          await post(`apply${search}`),
          await soon(async () => await waiting() === wanted),
          await sleep(300),
          same(await waiting(), wanted);
      }
    }),
);

// ---- Tests, transports, logs and schemas
check(
  "drain with untilEmpty handles what handlers publish, obeys maxMessages, and leaves what is delayed",
  () =>
    app({ concurrency: 5 }, async (bq) => {
      bq.handle(URN, async ({ n }: any, ctx) =>
        void (await sleep(30),
          await ctx.publish(URN, { n: n + 1 }, n < 5 ? {} : { delayMs: HOUR }))),
        await bq.publish(URN, { n: 1 });
      has([
        await drain(bq, { untilEmpty: true, maxMessages: 2 }),
        await drain(bq, { untilEmpty: true }),
        await bq.size(),
      ], [{ handled: 2 }, { handled: 3 }, { ready: 0, delayed: 1 }]);
    }),
);
check(
  "at a pause, hasRun is set for the unstarted message that a handler has seen, and not for the other",
  () =>
    app({ prefetch: 2 }, async (bq, returns: unknown[] = [], runs = 0) => {
      const settle = (inner: any) => (batch: any[]) => (batch.forEach(({ delivery, settlement }) =>
        returns[JSON.parse(new TextDecoder().decode(delivery.body)).data.n] = settlement
      ),
        inner.settle(batch));
      bq.use({
        name: "spy",
        subscription: (inner: any) =>
          new Proxy(inner, {
            get: (_, name) =>
              name === "settle" ? settle(inner) : inner[name]?.bind?.(inner) ?? inner[name],
          }),
      });
      bq.handle(URN, () => (runs++, Promise.reject(new DependencyError("down")))),
        await bq.publish(URN, { n: 0 }),
        await bq.publish(URN, { n: 1 });
      void bq.run({
        concurrency: {
          max: 2,
          perKey: 1,
          key: () =>
            "one",
        },
      }).catch(nothing),
        await soon(() => runs),
        await bq.pause("orders"),
        await soon(() => returns[0] && returns[1]);
      has(
        returns,
        [true, undefined].map((hasRun) => ({ kind: "return", unstarted: true, hasRun })),
      );
    }),
);
check("logEvents calls log where a logger has no info", (lines: string[] = []) => {
  const logger = {
    debug: nothing,
    warn: nothing,
    error: nothing,
    log: () => void lines.push("log"),
  };
  for (const one of [logger, { ...logger, info: () => void lines.push("info") }]) {
    logEvents(one)({ level: "info", type: "resumed", queue: "orders" });
  }
  same(lines, ["log", "info"]);
});
check(
  "gdpr encrypts a marked field beside a date or a bigint, and behind valibot's trim, check and brand",
  async (MARK = { "x-gdpr-sensitive": true }) => {
    const ofValibot = toStandardJsonSchema(
      v.object({
        email: v.pipe(
          v.string(),
          v.trim(),
          v.check<string>(Boolean),
          v.brand("Email"),
          v.metadata(MARK),
        ),
      }),
    );
    for (
      const schema of [
        z.object({ email: z.string().meta(MARK), at: z.coerce.date(), n: z.coerce.bigint() }),
        ofValibot,
      ]
    ) {
      await app(
        {},
        async (bq, definition = defineMessage<any, any>(URN, schema), seen: unknown[] = []) => {
          bq.use(gdpr({ schemas: [definition], cipher: new AesGcmCipher(new Uint8Array(32)) }))
            .handle(
              definition,
              ({ email }, { envelope: { data } }) => void seen.push(email, data.email, data.n),
            );
          await bq.publish(definition, { email: "ada@example.com", at: new Date(0), n: 7 }),
            await drain(bq),
            has(seen, ["ada@example.com", /^[^@]{40,}$/, 7]);
        },
      );
    }
  },
);

/** Never runs: `deno check` shows that the types of the release still compile. */
async function _types(
  bq: BabelQueue,
  where: string | undefined,
  max: number | undefined,
  job: ops.JobDetails,
  status: ops.QueueWithStatus,
  log: (line: unknown) => void,
) {
  await new Jobs(bq, { keepFailedMs: 1 }).erase("a") satisfies boolean,
    await ops.planRetryJobs(bq, { where, max }),
    await drain(bq, { untilEmpty: true }),
    logEvents({ debug: log, log, warn: log, error: log });
  job.cause?.trim(),
    String(job.lastProgress),
    status.urns?.[0]?.lastError?.cause?.trim(),
    [{ kind: "return", unstarted: true, hasRun: true }, {
      kind: "return",
      unstarted: true,
    }] satisfies Settlement[];
}
