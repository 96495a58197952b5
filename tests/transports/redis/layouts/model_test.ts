/**
 * Tests both queue layouts (`transports/redis/layouts/` and `lua/`) against in-memory models.
 *
 * A _history_ is a random sequence of steps on one queue (`model.ts`). Two workers with separate
 * clocks reserve batches, settle in the same call as a reserve, extend leases, crash and receive
 * duplicates. After each step, the server's keys must match the model (`play.ts`).
 *
 * Some histories add a _third worker_: an imitation of Laravel's scripts, real Laravel, or the
 * Python SDK. The last two are _peers_, which run in separate processes. Contract: R68.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import {
  LEGACY_DEAD_LETTER,
  LEGACY_WORK,
  ZSET_DEAD_LETTER,
  ZSET_WORK,
} from "../../../../transports/redis/lua/scripts.ts";
import {
  absentRedis,
  aroundFile,
  brokerOfFile,
  RespClient,
  startRedis,
} from "../../../fixtures/brokers/mod.ts";
import { environment, IS_SHORT_RUN, test } from "../../../fixtures/harness.ts";
import { absentLaravel, startLaravel } from "../../../fixtures/interop/laravel.ts";
import type { Peer } from "../../../fixtures/interop/peer.ts";
import { absentPython, startPython } from "../../../fixtures/interop/python.ts";
import { Fixture } from "../fixture.ts";
import { histories, type History, RETRY_AFTER } from "./model.ts";
import { HistoryPlayer } from "./play.ts";
import { StockWorker } from "../stock_laravel.ts";
import { PeerWorker, type ThirdWorker } from "../third_worker.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
/** The number of histories in a test without a peer. */
const RUNS = Number(environment("BQ_MODEL_RUNS") ?? (IS_SHORT_RUN ? 80 : 400));
/** The number of histories in a test with a peer. */
const PEER_RUNS = Number(environment("BQ_MODEL_PEER_RUNS") ?? (IS_SHORT_RUN ? 20 : 100));
const NOW = 1_760_000_000;

/** How one test runs its histories. */
interface Setup {
  /** Number of histories. */
  readonly runs: number;
  readonly hasThirdWorker: boolean;
  /** Whether a history may set `migrationBatchSize`. Otherwise it is -1, which means no limit. */
  readonly canLimitMigration: boolean;
  /** Start time of the clocks, in seconds. */
  now(): number;
  createThirdWorker(fixture: Fixture, history: History): ThirdWorker;
}

const WITHOUT_THIRD_WORKER: Setup = {
  runs: RUNS,
  hasThirdWorker: false,
  canLimitMigration: true,
  now: () => NOW,
  createThirdWorker: (fixture, { migrationBatchSize }) =>
    new StockWorker(fixture, migrationBatchSize),
};
const WITH_LARAVEL_SCRIPTS: Setup = { ...WITHOUT_THIRD_WORKER, hasThirdWorker: true };

/** A peer uses the machine's clock, and always migrates every message that is due. */
function withPeer(peer: () => Peer, { recountsOnRelease }: { recountsOnRelease: boolean }): Setup {
  return {
    runs: PEER_RUNS,
    hasThirdWorker: true,
    canLimitMigration: false,
    now: () => Math.floor(Date.now() / 1_000),
    createThirdWorker: (fixture) => new PeerWorker(peer(), fixture, RETRY_AFTER, recountsOnRelease),
  };
}

function modelTest(
  name: string,
  layout: "legacy" | "zset",
  { runs, hasThirdWorker, canLimitMigration, now, createThirdWorker }: Setup,
  skip: boolean = ignore,
): void {
  test(name, async () => {
    // Tokens count up, so that equal deadlines are swept in the order of the reservations.
    let nextToken = 0;
    const bytes = (length: number): Uint8Array => {
      const tokens = new Uint8Array(length);
      const view = new DataView(tokens.buffer);
      for (let offset = 0; offset < length; offset += 12) view.setUint32(offset + 8, nextToken++);
      return tokens;
    };
    await loadScripts();
    await fc.assert(
      fc.property(histories(hasThirdWorker, layout === "zset"), async (generated) => {
        nextToken = 0;
        const history = canLimitMigration ? generated : { ...generated, migrationBatchSize: -1 };
        const options = {
          layout,
          bytes,
          retryAfterMs: RETRY_AFTER * 1_000,
          migrationBatchSize: history.migrationBatchSize,
        };
        const first = await Fixture.open(broker().port, options);
        const second = await Fixture.open(broker().port, { ...options, queue: first.queue });
        try {
          const player = new HistoryPlayer(
            [first, second],
            history,
            createThirdWorker(first, history),
            now(),
          );
          await player.play(history.steps);
          await player.drainAndAssertNothingLost();
        } finally {
          await second.close();
          await first.close();
        }
      }),
      { numRuns: runs, plugins: [fc.interruptAfterTimeLimit(240_000, { failOnInterrupt: true })] },
    );
  }, { ignore: skip, timeoutMs: 300_000 });
}

/** Preloads the scripts, because a call to an unknown script is sent again, out of order. */
async function loadScripts(): Promise<void> {
  const server = await RespClient.connect(broker().port);
  for (const { source } of [LEGACY_DEAD_LETTER, LEGACY_WORK, ZSET_DEAD_LETTER, ZSET_WORK]) {
    await server.call("SCRIPT", "LOAD", source);
  }
  await server.close();
}

modelTest(
  "the legacy layout matches its model in random histories",
  "legacy",
  WITHOUT_THIRD_WORKER,
);
modelTest("the zset layout matches its model in random histories", "zset", WITHOUT_THIRD_WORKER);
modelTest(
  "the zset layout matches its model in random histories alongside Laravel's own scripts",
  "zset",
  WITH_LARAVEL_SCRIPTS,
);

/** Starts a peer on this file's server before the tests, and closes it after them. */
function peerOfFile(skip: boolean, start: (url: string) => Promise<Peer>): () => Peer {
  let peer: Peer | undefined;
  if (!skip) {
    aroundFile(
      async () => void (peer = await start(broker().url)),
      async () => await peer?.close(),
    );
  }
  return () => peer ?? assert.fail("no peer");
}

const noLaravel = ignore || await absentLaravel();
const noPython = ignore || await absentPython();
const laravel = peerOfFile(noLaravel, startLaravel);
modelTest(
  "the zset layout matches its model in random histories alongside real Laravel",
  "zset",
  withPeer(laravel, { recountsOnRelease: false }),
  noLaravel,
);
for (const layout of ["zset", "legacy"] as const) {
  const python = peerOfFile(noPython, (url) => startPython(url, layout));
  modelTest(
    `the ${layout} layout matches its model in random histories alongside the Python SDK`,
    layout,
    withPeer(python, { recountsOnRelease: true }),
    noPython,
  );
}
