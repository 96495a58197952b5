/**
 * Measures whether the time of validation and of a poison record grows in line with the size of a
 * hostile body.
 *
 * @module
 */

import { poisonBlock, poisonRecord } from "../../core/poison.ts";
import { readEnvelope } from "../../core/reading.ts";
import { hostileBodies } from "./bodies.ts";
import { platform, report, timeOnce } from "../support/measure.ts";

const POISON = poisonBlock({ cause: "x", originalQueue: "orders", attempts: 0, failedAtMs: 1 });

function timeOf(text: string): number {
  const body = new TextEncoder().encode(text);
  return timeOnce(() => {
    readEnvelope(body).validate();
    poisonRecord(body, POISON);
  });
}

console.log(`Hostile bodies on ${platform}: time at 10 MB / at 1 MB; 10 is linear, 100 quadratic`);
for (const [name, make] of hostileBodies()) {
  report(name, timeOf(make(10_000_000)) / Math.max(timeOf(make(1_000_000)), 0.1));
}
