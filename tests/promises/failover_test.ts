/**
 * Tests what the section "Failover" of `docs/brokers/redis.md` promises, on a real master and
 * replica. `failover/events.ts` says which messages each trial promises.
 *
 * The short run has the trials with the defaults and with `minReplicas: 1`, with one seed. Set
 * `BQ_LEDGER_SEED` to get other moments of failover.
 *
 * @module
 * @level short
 * @slow
 */

import assert from "node:assert/strict";
import { absentRedis } from "../fixtures/brokers/mod.ts";
import { environment, IS_SHORT_RUN, test } from "../fixtures/harness.ts";
import { describeFindings } from "./audit.ts";
import {
  CRASH_WITH_DEFAULTS,
  CUT_OFF_MASTER,
  KILL_DURING_RELEASE,
  ROLE_SWAP,
} from "./failover/events.ts";
import { runFailoverTrial } from "./failover/trials.ts";

const FIRST_SEED = Number(environment("BQ_LEDGER_SEED") ?? 1);
const SEEDS = Array.from({ length: IS_SHORT_RUN ? 1 : 4 }, (_, index) => FIRST_SEED + index);
const FAILOVERS = IS_SHORT_RUN
  ? [CRASH_WITH_DEFAULTS, CUT_OFF_MASTER]
  : [CRASH_WITH_DEFAULTS, CUT_OFF_MASTER, KILL_DURING_RELEASE, ROLE_SWAP];

const ignore = await absentRedis({ own: true });

for (const failover of FAILOVERS) {
  for (const seed of SEEDS) {
    test(`${failover.title}, seed ${seed}`, async () => {
      const { findings, promised, repeats } = await runFailoverTrial(failover, seed);
      console.log(`${promised} messages had to run; ${repeats} runs were repeats`);
      assert.deepEqual(describeFindings(findings), []);
    }, { ignore, timeoutMs: 420_000, sanitize: false });
  }
}
