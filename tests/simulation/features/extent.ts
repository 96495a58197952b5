/**
 * Sets how many seeds the feature simulation's tests run, and identifies the features that occur
 * only in the seed ranges for fair queues, fleets, shared caps and priorities (see `seeds.ts`).
 *
 * @module
 */

import { environment, IS_SHORT_RUN } from "../../fixtures/harness.ts";
import type { FEATURES } from "./features.ts";

export const SHORT_SEEDS = 500;
export const SEEDS: number = Number(
  environment("BQ_SIM_SEEDS") ?? (IS_SHORT_RUN ? SHORT_SEEDS : 10_000),
);

export const isFleetFeature = ({ name, needs }: typeof FEATURES[number]): boolean =>
  name === "fleet" || needs?.includes("fleet") === true;
export const isCapFeature = ({ needs }: typeof FEATURES[number]): boolean =>
  needs?.includes("shared cap") === true;
export const isPriorityFeature = ({ name, needs }: typeof FEATURES[number]): boolean =>
  name === "priority" || name === "long backlogs" || needs?.includes("priority") === true;
export const isFairFeature = ({ name, needs }: typeof FEATURES[number]): boolean =>
  name === "fair" || needs?.includes("fair") === true;
