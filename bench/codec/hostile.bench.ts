/**
 * Measures whether the time spent on a malicious body grows linearly with its size. The timed work
 * is validating the body and building its _poison record_, the dead letter for an invalid envelope.
 *
 * @module
 */

import { poisonBlock, poisonRecord } from "../../core/poison.ts";
import { readEnvelope } from "../../core/reading.ts";
import { hostileBodies } from "./bodies.ts";
import { platform, report, timeOnce } from "../support/measure.ts";

const FAILURE = poisonBlock({ cause: "x", originalQueue: "orders", attempts: 0, failedAtMs: 1 });

function rejectionMs(text: string): number {
  const body = new TextEncoder().encode(text);
  return timeOnce(() => {
    readEnvelope(body).validate();
    poisonRecord(body, FAILURE);
  });
}

console.log(`Hostile bodies on ${platform}: time at 10 MB / at 1 MB; 10 is linear, 100 quadratic`);
for (const [name, generate] of hostileBodies()) {
  // The floor of 0.1 ms keeps a near-zero time at 1 MB from inflating the ratio.
  report(name, rejectionMs(generate(10_000_000)) / Math.max(rejectionMs(generate(1_000_000)), 0.1));
}
