/**
 * The stand-in for a group's coordinator, on scripted nodes and a fake clock.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import type { KafkajsCluster } from "../../../../transports/kafka/clients/kafkajs/cluster.ts";
import { followCoordinator } from "../../../../transports/kafka/clients/kafkajs/internals/coordinator.ts";
import { test } from "../../../fixtures/harness.ts";

const REPEATED = ["heartbeat", "offsetCommit", "syncGroup", "joinGroup"] as const;
const DOWN = Object.assign(new Error("connect ECONNREFUSED"), { retriable: true });

/** Returns a stand-in that has found node 1. Each node answers a request with its id. */
async function onFirstNode() {
  const clock = fakeClock();
  const ending = new AbortController();
  const errorsByNode = new Map<number, Error>();
  const state = { coordinatorId: Promise.resolve(1), lookups: 0, isConnected: true };
  const connect = (nodeId: number) => {
    state.isConnected = true;
    const answer = () =>
      errorsByNode.has(nodeId) ? Promise.reject(errorsByNode.get(nodeId)) : Promise.resolve(nodeId);
    const requests = [...REPEATED, "offsetFetch", "leaveGroup"].map((name) => [name, answer]);
    return { nodeId, isConnected: () => state.isConnected, ...Object.fromEntries(requests) };
  };
  const cluster: Partial<KafkajsCluster> = {
    refreshMetadata: () => Promise.resolve(),
    findBroker: ({ nodeId }) => Promise.resolve(connect(Number(nodeId))),
    findGroupCoordinator() {
      state.lookups++;
      return state.coordinatorId.then(connect);
    },
  };
  const coordinator = followCoordinator(cluster as KafkajsCluster, {
    groupId: "billing",
    clock,
    ended: ending.signal,
    beforeJoin: () => Promise.resolve(),
  });
  await coordinator.heartbeat({});
  state.lookups = 0;
  return { coordinator, cluster, clock, ending, errorsByNode, state };
}

test("requests that fail together share one lookup, and go to the new coordinator", async () => {
  const { coordinator, clock, errorsByNode, state } = await onFirstNode();
  const named = Promise.withResolvers<number>();
  errorsByNode.set(1, DOWN);
  state.coordinatorId = named.promise;
  const answers = Promise.all(REPEATED.map((name) => coordinator[name]({})));
  await clock.advance(1_000);
  named.resolve(2);
  assert.deepEqual(await answers, [2, 2, 2, 2]);
  assert.equal(await coordinator.offsetFetch({}), 2);
  assert.equal(await coordinator.leaveGroup({}), 2);
  assert.equal(state.lookups, 1);
});

test("a coordinator that has only closed its connection is connected again without a lookup", async () => {
  const { coordinator, state } = await onFirstNode();
  state.isConnected = false;
  await coordinator.offsetCommit({});
  assert.equal(state.isConnected, true);
  assert.equal(state.lookups, 0);
});

test("a rebalance and a missing topic reach kafkajs at once and unchanged", async () => {
  const { coordinator, errorsByNode, state } = await onFirstNode();
  const rebalance = Object.assign(new Error(), { type: "REBALANCE_IN_PROGRESS", retriable: false });
  errorsByNode.set(1, rebalance);
  for (const name of REPEATED) await assert.rejects(coordinator[name]({}), rebalance);
  const missing = Object.assign(new Error(), {
    type: "UNKNOWN_TOPIC_OR_PARTITION",
    retriable: true,
  });
  errorsByNode.set(1, missing);
  await assert.rejects(coordinator.offsetCommit({}), missing);
  assert.equal(state.lookups, 0);
});

test("a join that fails for ten seconds ends with an error that kafkajs cannot ignore", async () => {
  const { coordinator, clock, errorsByNode } = await onFirstNode();
  errorsByNode.set(1, DOWN);
  const final = { retriable: false, cause: DOWN };
  await Promise.all([
    assert.rejects(coordinator.joinGroup({}), final),
    assert.rejects(coordinator.syncGroup({}), final),
    clock.advance(10_000),
  ]);
});

test("a heartbeat outlasts a long failover, but not an outage of every node", async () => {
  const { coordinator, cluster, clock, errorsByNode, state } = await onFirstNode();
  errorsByNode.set(1, DOWN);
  const heartbeat = coordinator.heartbeat({});
  await clock.advance(18_000);
  state.coordinatorId = Promise.resolve(2);
  await clock.advance(1_000);
  assert.equal(await heartbeat, 2);

  errorsByNode.set(2, DOWN);
  cluster.refreshMetadata = () => Promise.reject(DOWN);
  await Promise.all([assert.rejects(coordinator.heartbeat({}), DOWN), clock.advance(10_000)]);
});

test("a commit that fails late is not repeated, because newer ones may have passed it", async () => {
  const { coordinator, cluster, clock, state } = await onFirstNode();
  state.isConnected = false;
  cluster.findBroker = () => clock.sleep(30_000).then(() => Promise.reject(DOWN));
  await Promise.all([assert.rejects(coordinator.offsetCommit({}), DOWN), clock.advance(31_000)]);
});

test("a heartbeat after half a join makes kafkajs join again", async () => {
  const { coordinator } = await onFirstNode();
  await coordinator.joinGroup({});
  await assert.rejects(coordinator.heartbeat({}), { type: "REBALANCE_IN_PROGRESS" });
  coordinator.finishJoin();
  assert.equal(await coordinator.heartbeat({}), 1);
});

test("a member that has ended starts no lookup", async () => {
  const { coordinator, ending, errorsByNode, state } = await onFirstNode();
  errorsByNode.set(1, DOWN);
  ending.abort();
  for (const name of REPEATED) await assert.rejects(coordinator[name]({}));
  await assert.rejects(coordinator.leaveGroup({}), DOWN);
  assert.equal(state.lookups, 0);
});

test("a member that ends does not wait for its lookup", async () => {
  const { coordinator, clock, ending, errorsByNode, state } = await onFirstNode();
  errorsByNode.set(1, DOWN);
  state.coordinatorId = new Promise(() => {});
  const commit = coordinator.offsetCommit({});
  await clock.advance(1_000);
  assert.equal(state.lookups, 1);
  ending.abort();
  await assert.rejects(commit, { name: "AbortError" });
});
