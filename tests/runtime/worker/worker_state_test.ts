/**
 * Tests the state transitions in `runtime/worker/worker_state.ts`.
 *
 * A _resting_ worker has unsubscribed until it has room again. A _requeuing_ worker is returning
 * messages to the broker: `requeue` is the cause, and `next` is the state that follows.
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

test("a pause moves a receiving worker to 'paused'", () => {
  assert.deepEqual(stateAfterSubscriptionChange({ is: "receiving" }, "paused"), { is: "paused" });
});

test("a resting worker stays 'resting' when paused, and moves to 'receiving' when it subscribes", () => {
  assert.deepEqual(stateAfterSubscriptionChange({ is: "resting" }, "paused"), { is: "resting" });
  assert.deepEqual(stateAfterSubscriptionChange({ is: "resting" }, "receiving"), {
    is: "receiving",
  });
});

test("after a requeue, a worker returns to its previous state, or to the state that it reached meanwhile", () => {
  const requeuing = withRequeue({ is: "receiving" }, "surplus");
  assert.deepEqual(requeuing, { is: "requeuing", requeue: "surplus", next: "receiving" });
  assert.deepEqual(withRequeue(requeuing, undefined), { is: "receiving" });

  // The worker unsubscribes during the requeue, and the requeue's cause changes.
  const unsubscribed = withRequeue(stateAfterSubscriptionChange(requeuing, "resting"), "paused");
  assert.deepEqual(unsubscribed, { is: "requeuing", requeue: "paused", next: "resting" });
  assert.equal(isResting(unsubscribed), true);
  assert.deepEqual(withRequeue(unsubscribed, undefined), { is: "resting" });
});

test("a stopping worker can still begin a requeue", () => {
  const stopping: WorkerState = { is: "stopping" };
  assert.deepEqual(withRequeue(stopping, "surplus"), { is: "stopping", requeue: "surplus" });
});

for (const state of [{ is: "stopping" }, { is: "stopped" }] as const) {
  test(`a ${state.is} worker keeps its state after a subscribe or the end of a requeue`, () => {
    assert.equal(stateAfterSubscriptionChange(state, "receiving"), state);
    assert.equal(withRequeue(state, undefined), state);
  });
}
