/**
 * Tests `transports/kafka/clients/kafkajs/internals/coordinator.ts` with fake nodes and a fake
 * clock.
 *
 * The _coordinator_ is the node that handles a group's joins, heartbeats and commits. If a request
 * to it fails, `GroupCoordinator` finds the current coordinator with a _lookup_, and retries there.
 * Retries normally stop after 10 s.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { fakeClock } from "@bq/core/testing";
import type { KafkajsCluster } from "../../../../transports/kafka/clients/kafkajs/cluster.ts";
import { followCoordinator } from "../../../../transports/kafka/clients/kafkajs/internals/coordinator.ts";
import { test } from "../../../fixtures/harness.ts";

const RETRIED_REQUESTS = ["heartbeat", "offsetCommit", "syncGroup", "joinGroup"] as const;
const NODE_DOWN = Object.assign(new Error("connect ECONNREFUSED"), { retriable: true });

/**
 * Creates a `GroupCoordinator` that has found node 1. A node answers every request with its own id,
 * unless it has an entry in `errorsByNode`. A lookup returns `state.coordinatorId`.
 */
async function connectToNode1() {
  const clock = fakeClock();
  const memberLifetime = new AbortController();
  const errorsByNode = new Map<number, Error>();
  const state = { coordinatorId: Promise.resolve(1), lookups: 0, isConnected: true };
  const connect = (nodeId: number) => {
    state.isConnected = true;
    const answer = () =>
      errorsByNode.has(nodeId) ? Promise.reject(errorsByNode.get(nodeId)) : Promise.resolve(nodeId);
    const requests = [...RETRIED_REQUESTS, "offsetFetch", "leaveGroup"].map((
      name,
    ) => [name, answer]);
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
    ended: memberLifetime.signal,
    beforeJoin: () => Promise.resolve(),
  });
  await coordinator.heartbeat({});
  state.lookups = 0;
  return { coordinator, cluster, clock, memberLifetime, errorsByNode, state };
}

test("requests that fail together share one lookup, and go to the new coordinator", async () => {
  const { coordinator, clock, errorsByNode, state } = await connectToNode1();
  const lookup = Promise.withResolvers<number>();
  errorsByNode.set(1, NODE_DOWN);
  state.coordinatorId = lookup.promise;
  const respondingNodes = Promise.all(RETRIED_REQUESTS.map((name) => coordinator[name]({})));
  await clock.advance(1_000);

  lookup.resolve(2);
  assert.deepEqual(await respondingNodes, [2, 2, 2, 2]);
  assert.equal(await coordinator.offsetFetch({}), 2);
  assert.equal(await coordinator.leaveGroup({}), 2);
  assert.equal(state.lookups, 1);
});

test("a request reconnects without a lookup if the coordinator has only closed its connection", async () => {
  const { coordinator, state } = await connectToNode1();
  state.isConnected = false;
  await coordinator.offsetCommit({});
  assert.equal(state.isConnected, true);
  assert.equal(state.lookups, 0);
});

for (const name of RETRIED_REQUESTS) {
  test(`${name}() passes a rebalance error to kafkajs immediately, without a lookup`, async () => {
    const { coordinator, errorsByNode, state } = await connectToNode1();
    const rebalance = Object.assign(new Error(), {
      type: "REBALANCE_IN_PROGRESS",
      retriable: false,
    });
    errorsByNode.set(1, rebalance);
    await assert.rejects(coordinator[name]({}), rebalance);
    assert.equal(state.lookups, 0);

    // The error must not cause a lookup for the next request either.
    await assert.rejects(coordinator.offsetCommit({}), rebalance);
    assert.equal(state.lookups, 0);
  });
}

test("offsetCommit() passes an unknown-topic error to kafkajs immediately, without a lookup", async () => {
  const { coordinator, errorsByNode, state } = await connectToNode1();
  const missing = Object.assign(new Error(), {
    type: "UNKNOWN_TOPIC_OR_PARTITION",
    retriable: true,
  });
  errorsByNode.set(1, missing);
  await assert.rejects(coordinator.offsetCommit({}), missing);
  assert.equal(state.lookups, 0);
});

test("joinGroup() and syncGroup() reject with a non-retriable error after failing for 10 s", async () => {
  const { coordinator, clock, errorsByNode } = await connectToNode1();
  errorsByNode.set(1, NODE_DOWN);
  const nonRetriable = { retriable: false, cause: NODE_DOWN };
  await Promise.all([
    assert.rejects(coordinator.joinGroup({}), nonRetriable),
    assert.rejects(coordinator.syncGroup({}), nonRetriable),
    clock.advance(10_000),
  ]);
});

test("heartbeat() retries beyond 10 s during a failover, but not if every node is down", async () => {
  const { coordinator, cluster, clock, errorsByNode, state } = await connectToNode1();
  errorsByNode.set(1, NODE_DOWN);
  const heartbeat = coordinator.heartbeat({});
  await clock.advance(18_000);
  state.coordinatorId = Promise.resolve(2);
  await clock.advance(1_000);
  assert.equal(await heartbeat, 2);

  // Node 2 fails too, and no node answers the metadata request.
  errorsByNode.set(2, NODE_DOWN);
  cluster.refreshMetadata = () => Promise.reject(NODE_DOWN);
  await Promise.all([assert.rejects(coordinator.heartbeat({}), NODE_DOWN), clock.advance(10_000)]);
});

test("offsetCommit() does not retry after a slow failure, because it could overwrite newer commits", async () => {
  const { coordinator, cluster, clock, state } = await connectToNode1();
  state.isConnected = false;
  // A commit's 10 s count from its start, so they have passed when this reconnect fails.
  cluster.findBroker = () => clock.sleep(30_000).then(() => Promise.reject(NODE_DOWN));
  await Promise.all([
    assert.rejects(coordinator.offsetCommit({}), NODE_DOWN),
    clock.advance(31_000),
  ]);
});

test("heartbeat() reports a rebalance while a join is unfinished, so that kafkajs rejoins", async () => {
  const { coordinator } = await connectToNode1();
  await coordinator.joinGroup({});
  await assert.rejects(coordinator.heartbeat({}), { type: "REBALANCE_IN_PROGRESS" });

  coordinator.finishJoin();
  assert.equal(await coordinator.heartbeat({}), 1);
});

test("after the member has stopped, failed requests reject without a lookup", async () => {
  const { coordinator, memberLifetime, errorsByNode, state } = await connectToNode1();
  errorsByNode.set(1, NODE_DOWN);
  memberLifetime.abort();
  for (const name of RETRIED_REQUESTS) {
    await assert.rejects(coordinator[name]({}), `${name}() should reject`);
  }
  await assert.rejects(coordinator.leaveGroup({}), NODE_DOWN);
  assert.equal(state.lookups, 0);
});

test("a request that is waiting for a lookup rejects as soon as the member stops", async () => {
  const { coordinator, clock, memberLifetime, errorsByNode, state } = await connectToNode1();
  errorsByNode.set(1, NODE_DOWN);
  state.coordinatorId = new Promise(() => {});
  const commit = coordinator.offsetCommit({});
  await clock.advance(1_000);
  assert.equal(state.lookups, 1);

  memberLifetime.abort();
  await assert.rejects(commit, { name: "AbortError" });
});
