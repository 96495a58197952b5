/**
 * Registers one broker's trials as tests. A _trial_ disrupts worker processes, and then audits
 * the six promises of `docs/reference/promises.md`.
 *
 * The short run includes only a few trials. Set `BQ_LEDGER_SEED` to get other combinations.
 *
 * @module
 */

import assert from "node:assert/strict";
import {
  absentRedis,
  absentSql,
  brokerOfFile,
  startRedis,
  startSql,
} from "../fixtures/brokers/mod.ts";
import { environment, IS_SHORT_RUN, test } from "../fixtures/harness.ts";
import { describeFindings } from "./audit.ts";
import { runFairTrial } from "./fair.ts";
import { runJobsTrial } from "./jobs.ts";
import { assertSurvivesOutage } from "./no_options.ts";
import { type LedgerBroker, runTrial } from "./play.ts";
import { runPriorityTrial } from "./priority.ts";
import { SET_UP_BY_NAME } from "./setups.ts";
import { runSharedCapsTrial } from "./shared_caps.ts";
import {
  companionTrialsOf,
  SET_UPS,
  shortTrials,
  STORE_KILL,
  titleOf,
  type Trial,
  trialsOf,
} from "./trial.ts";

const SEED = Number(environment("BQ_LEDGER_SEED") ?? 1);
const TIMEOUT_MS = 420_000;
/** Longer than a deploy takes, and shorter than the default backoff. */
const DEPLOY_OUTAGE_MS = 20_000;

/** The short run's outage ends before the second attempt, which spares it the 30 s backoff. */
const OUTAGE_MS = IS_SHORT_RUN ? 400 : 20_000;

/** The features with which the window's size depends only on the speed of the handlers. */
const PREFETCHING_FEATURES: readonly Trial["feature"][] = ["plain", "retries with delays"];

/**
 * Registers the trials of one broker.
 *
 * @param name The first word of the broker's setup names, such as `sqs`.
 * @param start Starts the broker. If `own` is true, the trials must be free to restart it.
 */
export async function ledgerTests(
  name: string,
  isAbsent: boolean,
  start: (own: boolean) => Promise<LedgerBroker>,
): Promise<void> {
  const ignore = isAbsent || await absentRedis({ own: true });
  const broker = brokerOfFile(ignore, () => start(!IS_SHORT_RUN));
  const store = brokerOfFile(ignore, () => startRedis());
  const trials = IS_SHORT_RUN ? shortTrials() : [...trialsOf(SEED), ...companionTrialsOf(SEED)];
  const prefetchSizes: number[] = [];
  for (const trial of trials.filter(({ setUp }) => setUp.startsWith(name))) {
    test(
      `the promises hold: ${titleOf(trial)}`,
      async () => {
        const own = trial.event === STORE_KILL
          ? await startRedis({ own: true, persistent: true })
          : undefined;
        const { findings, window } = await runTrial(trial, broker(), own ?? store())
          .finally(() => own?.stop());
        if (PREFETCHING_FEATURES.includes(trial.feature)) {
          prefetchSizes.push(window - trial.handlers);
        }
        assert.deepEqual(describeFindings(findings), []);
      },
      { ignore, timeoutMs: TIMEOUT_MS, sanitize: false },
    );
  }
  const setUp = SET_UPS.find((setUp) => setUp.startsWith(name))!;
  test(
    `with no options, an outage of ${OUTAGE_MS} ms loses and dead-letters nothing: ${setUp}`,
    () => assertSurvivesOutage(setUp, broker(), OUTAGE_MS),
    { ignore, timeoutMs: TIMEOUT_MS, sanitize: false },
  );
  if (!IS_SHORT_RUN) {
    test(
      `with no options, a deploy during an outage of ${DEPLOY_OUTAGE_MS} ms dead-letters nothing: ${setUp}`,
      () => assertSurvivesOutage(setUp, broker(), DEPLOY_OUTAGE_MS, true),
      { ignore, timeoutMs: TIMEOUT_MS, sanitize: false },
    );
  }
  // In a Kafka partition, a message that waits for a permit would block those of other tenants.
  const capsSetUp = name === "kafka" ? "kafka key" : setUp;
  test(
    `three clients keep to their shared caps, and run each message once: ${capsSetUp}`,
    () => runSharedCapsTrial(capsSetUp, broker()),
    { ignore, timeoutMs: TIMEOUT_MS, sanitize: false },
  );
  test(
    `two queues share a worker in a strict order, and run each message once: ${setUp}`,
    () => runPriorityTrial(setUp, broker()),
    { ignore, timeoutMs: TIMEOUT_MS, sanitize: false },
  );
  const companionTrials = {
    "jobs reach the right final states": runJobsTrial,
    ...(SET_UP_BY_NAME[setUp].order !== "key" && { "a fair queue loses nothing": runFairTrial }),
  };
  for (const kind of IS_SHORT_RUN ? [] : ["Redis", "PostgreSQL"]) {
    const isSql = kind === "PostgreSQL";
    for (const [title, run] of Object.entries(companionTrials)) {
      test(`${title}: ${setUp}, with kills and restarts of ${kind}`, async () => {
        const own = isSql
          ? await startSql("postgres", { own: true })
          : await startRedis({ own: true, persistent: true });
        await run(setUp, broker(), own).finally(() => own.stop());
      }, {
        ignore: ignore || (isSql && await absentSql("postgres", { own: true })),
        timeoutMs: TIMEOUT_MS,
        sanitize: false,
      });
    }
  }
  if (name === "redis" && !IS_SHORT_RUN) {
    test(
      "jobs reach the right final states when publishers access the companion over HTTP",
      async () => {
        const own = await startRedis({ own: true, persistent: true });
        await runJobsTrial(setUp, broker(), own, "HTTP").finally(() => own.stop());
      },
      { ignore, timeoutMs: TIMEOUT_MS, sanitize: false },
    );
  }
  // The trials above are meant to disrupt workers that hold prefetched messages. A busy machine can
  // prevent prefetching in one trial, but not in all of them.
  test("in at least one trial, the worker's window was larger than its concurrency", () => {
    assert.ok(
      prefetchSizes.some((count) => count > 0),
      `window minus concurrency, by trial: ${prefetchSizes}`,
    );
  }, { ignore: ignore || IS_SHORT_RUN || name === "kafka" });
}
