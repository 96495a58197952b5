/**
 * Tests `Backlog.probeAgain()` (`runtime/flow/backlog.ts`).
 *
 * A _probe_ is the trial message of a circuit breaker. One is due if the _gate_, which decides
 * whether messages start, is `probing` and a message `mayStart`.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { Backlog } from "../../../runtime/flow/backlog.ts";
import { test } from "../../fixtures/harness.ts";

const GATES = [
  { probing: true, mayStart: true, state: "ready" },
  { probing: true, mayStart: false, state: "awaitingGate" },
  { probing: false, mayStart: true, state: "awaitingGate" },
];

for (const { probing, mayStart, state } of GATES) {
  test(`probeAgain() leaves a waiting message '${state}' if probing is ${probing} and mayStart is ${mayStart}`, () => {
    // These stubs have only the members that the backlog uses here.
    const env = {
      choices: {},
      flow: { rateLimits: [] },
      deadlines: { remove: () => {} },
      wake: () => {},
    };
    const waiting = {
      state: "deciding",
      placement: {},
      delivery: {},
      moveTo(nextState: string): void {
        this.state = nextState;
      },
    };
    const backlog = new Backlog(env as never, { probing, mayStart } as never, {} as never);
    backlog.addAwaitingGate(waiting as never);

    const hasProbe = backlog.probeAgain();
    assert.equal(waiting.state, state);
    assert.equal(hasProbe, state === "ready");
  });
}
