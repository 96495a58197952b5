/**
 * Random histories of one queue, each step checked against a model: two workers with clocks of
 * their own, batches, settles that travel with a reserve, extensions, crashes, duplicates, and in
 * some a third worker: one that does what Laravel's own scripts do, or Laravel itself, or the
 * Python SDK. Contract: R68.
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
import { Play } from "./play.ts";
import { StockWorker } from "../stock_laravel.ts";
import { PeerWorker, type ThirdWorker } from "../third_worker.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());
/** Histories of each kind. */
const RUNS = Number(environment("BQ_MODEL_RUNS") ?? (IS_SHORT_RUN ? 80 : 400));
/** Histories with a real worker of another implementation beside ours. */
const PEER_RUNS = Number(environment("BQ_MODEL_PEER_RUNS") ?? (IS_SHORT_RUN ? 20 : 100));
const NOW = 1_760_000_000;

/** The setting of a group of histories. */
interface Beside {
  /** Number of histories. */
  readonly runs: number;
  /** True when a third worker takes part. */
  readonly third: boolean;
  /** True when some histories limit the migration. */
  readonly limits: boolean;
  /** Start time of the clocks, in seconds. */
  now(): number;
  /** The third one, on a queue. */
  worker(fixture: Fixture, history: History): ThirdWorker;
}

const ALONE: Beside = {
  runs: RUNS,
  third: false,
  limits: true,
  now: () => NOW,
  worker: (fixture, { migrationBatchSize }) => new StockWorker(fixture, migrationBatchSize),
};
const STOCK: Beside = { ...ALONE, third: true };

/** A real worker: its clock is the machine's, and it migrates everything that is due. */
function beside(peer: () => Peer, recounts: boolean): Beside {
  return {
    runs: PEER_RUNS,
    third: true,
    limits: false,
    now: () => Math.floor(Date.now() / 1_000),
    worker: (fixture) => new PeerWorker(peer(), fixture, RETRY_AFTER, recounts),
  };
}

function modelTest(
  name: string,
  layout: "legacy" | "zset",
  { runs, third, limits, now, worker }: Beside,
  skip: boolean = ignore,
): void {
  test(name, async () => {
    // Tokens count up, so that equal deadlines are swept in the order of the reservations.
    let drawn = 0;
    const bytes = (length: number): Uint8Array => {
      const chance = new Uint8Array(length);
      const view = new DataView(chance.buffer);
      for (let at = 0; at < length; at += 16) view.setUint32(at + 12, drawn++);
      return chance;
    };
    await loadScripts();
    await fc.assert(
      fc.asyncProperty(histories(third, layout === "zset"), async (drawnHistory) => {
        drawn = 0;
        const history = limits ? drawnHistory : { ...drawnHistory, migrationBatchSize: -1 };
        const options = {
          layout,
          bytes,
          retryAfterMs: RETRY_AFTER * 1_000,
          migrationBatchSize: history.migrationBatchSize,
        };
        const first = await Fixture.open(broker().port, options);
        const second = await Fixture.open(broker().port, { ...options, queue: first.queue });
        try {
          const play = new Play([first, second], history, worker(first, history), now());
          await play.play(history.steps);
          await play.drain();
        } finally {
          await second.close();
          await first.close();
        }
      }),
      { numRuns: runs, interruptAfterTimeLimit: 240_000, markInterruptAsFailure: true },
    );
  }, { ignore: skip, timeoutMs: 300_000 });
}

/** Load the scripts first: an unknown script is sent twice, which changes the order. */
async function loadScripts(): Promise<void> {
  const server = await RespClient.connect(broker().port);
  for (const { source } of [LEGACY_DEAD_LETTER, LEGACY_WORK, ZSET_DEAD_LETTER, ZSET_WORK]) {
    await server.call("SCRIPT", "LOAD", source);
  }
  await server.close();
}

modelTest("histories of the legacy layout are those of the model", "legacy", ALONE);
modelTest("histories of the zset layout are those of the model", "zset", ALONE);
modelTest(
  "histories of the zset layout beside Laravel's own scripts are those of the model",
  "zset",
  STOCK,
);

/** A peer of the file, on the server of the file. */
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
  "histories of the zset layout beside real Laravel are those of the model",
  "zset",
  beside(laravel, false),
  noLaravel,
);
for (const layout of ["zset", "legacy"] as const) {
  const python = peerOfFile(noPython, (url) => startPython(url, layout));
  modelTest(
    `histories of the ${layout} layout beside the Python SDK are those of the model`,
    layout,
    beside(python, true),
    noPython,
  );
}
