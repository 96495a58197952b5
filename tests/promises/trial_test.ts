/**
 * Tests that the trials in `trial.ts` cover the intended combinations, whatever the seed.
 *
 * A _trial_ combines a _setup_ (a broker in one mode), a feature, a disruptive _event_ and a number
 * of handlers. A _cost event_ is an event whose cost to healthy messages is measured.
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
  const fields = Object.keys(values) as (keyof Trial)[];
  return fields.flatMap((first, at) =>
    fields.slice(at + 1).flatMap((second) => {
      const covered = new Set(trials.map((trial) => `${trial[first]}, ${trial[second]}`));
      return values[first].flatMap((a) => values[second].map((b) => `${a}, ${b}`))
        .filter((pair) => !covered.has(pair));
    })
  );
}

test("trialsOf() covers every pair of setup, feature, event and number of handlers, and repeats no trial", () => {
  for (const seed of SEEDS) {
    const trials = trialsOf(seed);
    const all = { setUp: SET_UPS, feature: FEATURES, event: EVENTS, handlers: HANDLERS };
    const missing = missingPairs(trials, all);
    assert.deepEqual(missing, [], `seed ${seed} misses: ${missing.join("; ")}`);
    assert.equal(new Set(trials.map(titleOf)).size, trials.length, `seed ${seed} repeats a trial`);
  }
});

test("trialsOf() pairs each cost event with every setup, and with all of the event's features and numbers of handlers", () => {
  for (const seed of SEEDS) {
    for (const [event, { features, handlers }] of Object.entries(COST_EVENTS)) {
      const range = { setUp: SET_UPS, feature: features, event: [event], handlers };
      const missing = missingPairs(trialsOf(seed), range);
      assert.deepEqual(missing, [], `seed ${seed}, '${event}' misses: ${missing.join("; ")}`);
    }
  }
});

test("trialsOf() pairs perKey with pauses on each setup, for every seed", () => {
  for (const seed of SEEDS) {
    const paused = trialsOf(seed).filter(({ feature, event, handlers }) =>
      feature === "perKey" && event === "pauses" && handlers === 10
    );
    const setUps = paused.map(({ setUp }) => setUp);
    assert.deepEqual(setUps, SET_UPS, `seed ${seed} has the pair on: ${setUps.join(", ")}`);
  }
});

test("shortTrials() has one trial that kills a worker on each broker", () => {
  const brokerOf = (setUp: string): string => setUp.split(" ")[0]!;
  const kills = shortTrials().filter(({ event }) => event === "a kill");
  assert.deepEqual(kills.map(({ setUp }) => brokerOf(setUp)), [...new Set(SET_UPS.map(brokerOf))]);
});

test("companionTrialsOf() covers every setup, event and number of handlers", () => {
  for (const seed of SEEDS) {
    const trials = companionTrialsOf(seed);
    const assertCovers = (field: keyof Trial, expected: number): void => {
      const { size } = new Set(trials.map((trial) => trial[field]));
      assert.equal(size, expected, `seed ${seed} covers ${size} of ${expected} values of ${field}`);
    };
    assertCovers("setUp", SET_UPS.length);
    // The extra event kills the store.
    assertCovers("event", EVENTS.length + 1);
    assertCovers("handlers", HANDLERS.length);
  }
});
