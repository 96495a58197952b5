/**
 * Registers the trials of one broker. The short run takes a few; `BQ_LEDGER_SEED` gives other trials.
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
import { playFair } from "./fair.ts";
import { playJobs } from "./jobs.ts";
import { type LedgerBroker, runTrial } from "./play.ts";
import { SET_UP_BY_NAME } from "./setups.ts";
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

/** The features that leave the size of the window to the speed of the handlers. */
const UNBOUNDED: readonly Trial["feature"][] = ["plain", "retries with delays"];

/**
 * @param name The first word of its setups.
 * @param start Starts the broker. With `own` it must be one that may be restarted.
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
  const ahead: number[] = [];
  for (const trial of trials.filter(({ setUp }) => setUp.startsWith(name))) {
    test(
      `the promises hold: ${titleOf(trial)}`,
      async () => {
        const own = trial.event === STORE_KILL
          ? await startRedis({ own: true, persistent: true })
          : undefined;
        const { findings, window } = await runTrial(trial, broker(), own ?? store())
          .finally(() => own?.stop());
        if (UNBOUNDED.includes(trial.feature)) ahead.push(window - trial.handlers);
        const complaints = findings.map(({ check, found }) =>
          `${found.length} ${check}: ${found.slice(0, 12).join(", ")}`
        );
        assert.deepEqual(complaints, []);
      },
      { ignore, timeoutMs: TIMEOUT_MS, sanitize: false },
    );
  }
  const setUp = SET_UPS.find((one) => one.startsWith(name))!;
  const withStore = {
    "jobs get their final states": playJobs,
    ...(SET_UP_BY_NAME[setUp].order !== "key" && { "a fair queue loses nothing": playFair }),
  };
  for (const kind of IS_SHORT_RUN ? [] : ["Redis", "PostgreSQL"]) {
    const isSql = kind === "PostgreSQL";
    for (const [title, playWith] of Object.entries(withStore)) {
      test(`${title}: ${setUp}, with kills and restarts of ${kind}`, async () => {
        const own = isSql
          ? await startSql("postgres", { own: true })
          : await startRedis({ own: true, persistent: true });
        await playWith(setUp, broker(), own).finally(() => own.stop());
      }, {
        ignore: ignore || (isSql && await absentSql("postgres", { own: true })),
        timeoutMs: TIMEOUT_MS,
        sanitize: false,
      });
    }
  }
  if (name === "redis" && !IS_SHORT_RUN) {
    test("jobs get their final states when publishers reach the companion over HTTP", async () => {
      const own = await startRedis({ own: true, persistent: true });
      await playJobs(setUp, broker(), own, "HTTP").finally(() => own.stop());
    }, { ignore, timeoutMs: TIMEOUT_MS, sanitize: false });
  }
  // A busy machine can keep the window of one trial closed, but not of all.
  test("some of these trials had an open window", () => {
    assert.ok(ahead.some((count) => count > 0), `messages ahead of the handlers: ${ahead}`);
  }, { ignore: ignore || IS_SHORT_RUN || name === "kafka" });
}
