/**
 * The moves of a worker are those of the table in `worker_state.ts`.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import {
  isResting,
  stateAfterSubscriptionChange,
  withRequeue,
  type WorkerState,
} from "../../../runtime/worker/worker_state.ts";
import { test } from "../../fixtures/harness.ts";

test("a pause ends receiving, and does not end a rest", () => {
  assert.deepEqual(stateAfterSubscriptionChange({ is: "receiving" }, "paused"), { is: "paused" });
  assert.deepEqual(stateAfterSubscriptionChange({ is: "resting" }, "paused"), { is: "resting" });
  assert.deepEqual(stateAfterSubscriptionChange({ is: "resting" }, "receiving"), {
    is: "receiving",
  });
});

test("a requeue ends in the state that it began in, or in the one that was reached meanwhile", () => {
  const begun = withRequeue({ is: "receiving" }, "surplus");
  assert.deepEqual(begun, { is: "requeuing", requeue: "surplus", next: "receiving" });
  assert.deepEqual(withRequeue(begun, undefined), { is: "receiving" });
  const unsubscribed = withRequeue(stateAfterSubscriptionChange(begun, "resting"), "paused");
  assert.deepEqual(unsubscribed, { is: "requeuing", requeue: "paused", next: "resting" });
  assert.equal(isResting(unsubscribed), true);
  assert.deepEqual(withRequeue(unsubscribed, undefined), { is: "resting" });
});

test("a worker that stops still requeues, and never receives again", () => {
  const stopping: WorkerState = { is: "stopping" };
  assert.deepEqual(withRequeue(stopping, "surplus"), { is: "stopping", requeue: "surplus" });
  for (const state of [stopping, { is: "stopped" } as const]) {
    assert.equal(stateAfterSubscriptionChange(state, "receiving"), state);
    assert.equal(withRequeue(state, undefined), state);
  }
});
