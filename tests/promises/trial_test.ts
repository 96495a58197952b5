/**
 * The trials of every seed hold every pair.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { test } from "../fixtures/harness.ts";
import {
  companionTrialsOf,
  COST_EVENTS,
  EVENTS,
  FEATURES,
  HANDLERS,
  SET_UPS,
  shortTrials,
  titleOf,
  type Trial,
  trialsOf,
} from "./trial.ts";

const SEEDS = Array.from({ length: 20 }, (_, at) => at + 1);

/** Returns the pairs of these values that no trial has. */
function missingPairs(trials: Trial[], values: Record<keyof Trial, readonly unknown[]>): string[] {
  const parts = Object.keys(values) as (keyof Trial)[];
  return parts.flatMap((first, at) =>
    parts.slice(at + 1).flatMap((second) => {
      const played = new Set(trials.map((trial) => `${trial[first]}, ${trial[second]}`));
      return values[first].flatMap((a) => values[second].map((b) => `${a}, ${b}`))
        .filter((pair) => !played.has(pair));
    })
  );
}

test("the trials hold every pair of setup, feature, event and number of handlers", () => {
  for (const seed of SEEDS) {
    const trials = trialsOf(seed);
    const all = { setUp: SET_UPS, feature: FEATURES, event: EVENTS, handlers: HANDLERS };
    assert.deepEqual(missingPairs(trials, all), [], `seed ${seed}`);
    assert.equal(new Set(trials.map(titleOf)).size, trials.length, `seed ${seed}`);
  }
});

test("each event with a cost meets every setup, and all of its features and numbers of handlers", () => {
  for (const seed of SEEDS) {
    for (const [event, { features, handlers }] of Object.entries(COST_EVENTS)) {
      const range = { setUp: SET_UPS, feature: features, event: [event], handlers };
      assert.deepEqual(missingPairs(trialsOf(seed), range), [], `seed ${seed}`);
    }
  }
});

test("every seed pairs perKey with pauses on each setup", () => {
  for (const seed of SEEDS) {
    const paused = trialsOf(seed).filter(({ feature, event, handlers }) =>
      feature === "perKey" && event === "pauses" && handlers === 10
    );
    assert.deepEqual(paused.map(({ setUp }) => setUp), SET_UPS, `seed ${seed}`);
  }
});

test("the short run kills a worker on each broker", () => {
  const brokerOf = (setUp: string): string => setUp.split(" ")[0]!;
  const kills = shortTrials().filter(({ event }) => event === "a kill");
  assert.deepEqual(kills.map(({ setUp }) => brokerOf(setUp)), [...new Set(SET_UPS.map(brokerOf))]);
});

test("the companion meets every setup, event and number of handlers", () => {
  for (const seed of SEEDS) {
    const sizes = (["setUp", "event", "handlers"] as const).map((part) =>
      new Set(companionTrialsOf(seed).map((trial) => trial[part])).size
    );
    assert.deepEqual(sizes, [SET_UPS.length, EVENTS.length + 1, HANDLERS.length]);
  }
});
