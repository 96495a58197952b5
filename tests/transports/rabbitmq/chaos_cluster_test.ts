/**
 * Tests `transports/rabbitmq/` on a three-node cluster while nodes fail. The cluster's default
 * queue type is quorum.
 *
 * A _rolling drain_ puts each node in turn into maintenance mode. A retry waits in a _delay queue_,
 * and a _spare_ delay queue replaces one that is down.
 *
 * @module
 * @level long
 * @slow
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/codec";
import { rabbitmq, type RabbitmqOptions } from "@bq/rabbitmq";
import {
  delayArguments,
  delayQueueOf,
  quorumDelayQueueOf,
  spareQueueOf,
} from "../../../transports/rabbitmq/publishing/delays.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../contract/vectors.ts";
import {
  absentRabbitmq,
  type RabbitmqCluster,
  type RabbitmqNode,
  startRabbitmqCluster,
} from "../../fixtures/brokers/mod.ts";
import { bytes } from "../../fixtures/bytes.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { QueueFixture } from "../../fixtures/queue_fixture.ts";
import { Admin } from "./admin.ts";

const ignore = await absentRabbitmq({ own: true });
/** Makes a delay queue resend an unconfirmed message after 5 s instead of three minutes. */
const ERLANG_FLAGS = "-rabbit dead_letter_worker_publisher_confirm_timeout 5000";
const LONG_WAIT = { timeoutMs: 240_000 } as const;
const CLASSIC = { "x-queue-type": "classic" } as const;

/** Runs a test on a cluster of its own. */
function clusterTest(
  name: string,
  work: (fixture: QueueFixture, cluster: RabbitmqCluster) => Promise<void>,
): void {
  test(name, async () => {
    const cluster = await startRabbitmqCluster(["default_queue_type = quorum"], ERLANG_FLAGS);
    await new QueueFixture().run((fixture) => work(fixture, cluster)).finally(() => cluster.stop());
  }, { ignore, timeoutMs: 900_000 });
}

/** Declares a queue through `node`, which then hosts the classic queue or the quorum leader. */
async function declareOn(
  node: RabbitmqNode,
  queue: string,
  args: Record<string, unknown> = {},
): Promise<void> {
  const admin = await Admin.open(node.url, { keep: true });
  await admin.declare(queue, args);
  await admin.close();
}

/**
 * Waits until every quorum queue would keep its majority without `node`. On a timeout, prints the
 * nodes' logs, because only they show why a replica is missing.
 */
async function waitUntilSafeToStop(node: RabbitmqNode, { nodes }: RabbitmqCluster): Promise<void> {
  try {
    await eventually(
      () => node.tool("rabbitmq-queues", "check_if_node_is_quorum_critical"),
      LONG_WAIT,
    );
  } catch (error) {
    for (const { name, tool } of nodes) {
      const log = await tool("rabbitmq-diagnostics", "log_tail", "--number", "5000").catch(String);
      console.log(name, log.match(/.*\[(error|warning)\].*/g)?.slice(0, 200).join("\n"));
    }
    throw error;
  }
}

// Contract: Q5, Q15.
clusterTest(
  "no confirmed message is lost through a node kill, a node freeze and a rolling drain",
  async (fixture, cluster) => {
    const [first, second] = cluster.nodes;
    await declareOn(first, fixture.queue);
    const confirmed = new Set<number>();
    const handled = new Set<number>();
    let successfulRuns = 0;
    const connect = () => rabbitmq({ url: cluster.url, heartbeatMs: 2_000 });
    const options = { retry: { baseMs: 2_000 }, maxAttempts: 10, deadLetter: true };
    const workers = [0, 1, 2].map(() => fixture.clientOn(connect(), options));
    const runs = workers.map(({ bq }) => {
      // Every message waits in a delay queue once.
      bq.handle(SAMPLE_URN, ({ n }, { attempt }) => {
        if (attempt === 1) throw new Error("the partner is busy");
        successfulRuns++;
        handled.add(n as number);
      });
      return bq.run({ concurrency: 10 });
    });
    const { bq: producer } = fixture.clientOn(connect());
    const stop = new AbortController();
    fixture.onClose(() => stop.abort());
    const producing = (async () => {
      for (let n = 0; !stop.signal.aborted; n++) {
        await producer.publish(SAMPLE_URN, { n }).then(() => confirmed.add(n), () => {});
        await systemClock.sleep(20);
      }
    })();
    const waitForProgress = async (): Promise<void> => {
      const confirmedBefore = confirmed.size;
      const handledBefore = handled.size;
      await eventually(
        () => confirmed.size > confirmedBefore + 50 && handled.size > handledBefore + 50,
        LONG_WAIT,
      );
    };

    await waitForProgress();

    // Kill the first node. Sync it first, because a replica of the new delay queue that is not yet
    // on disk would not work after the restart.
    await first.tool("rabbitmqctl", "eval", "[dets:sync(T) || T <- dets:all()].");
    await first.kill();
    await waitForProgress();
    await first.start();

    // Freeze the second node.
    await waitUntilSafeToStop(second, cluster);
    await second.freeze();
    await waitForProgress().finally(() => second.thaw());
    await waitForProgress();
    // A spare delay queue that was declared during the freeze gets its replica on the frozen node
    // only when that node restarts.
    await second.shutDown();
    await second.start();

    // Drain and revive each node in turn.
    for (const node of cluster.nodes) {
      await waitUntilSafeToStop(node, cluster);
      await node.tool("rabbitmq-upgrade", "drain");
      await waitForProgress();
      await node.tool("rabbitmq-upgrade", "revive");
    }
    stop.abort();
    await producing;

    const lost = (): number[] => [...confirmed].filter((n) => !handled.has(n));
    await eventually(() => assert.deepEqual(lost(), []), LONG_WAIT);
    await Promise.all([...workers.map(({ bq }) => bq.stop()), ...runs]);
    assert.deepEqual(workers.flatMap(({ seen }) => seen.of("deadLettered")), []);
    console.log(`${confirmed.size} confirmed, 0 lost, ${successfulRuns - handled.size} duplicates`);
  },
);

/**
 * Starts a worker on a node. The returned function publishes 100 messages, of which 20 fail once,
 * and asserts that the worker handles them all.
 */
function startWorker(
  fixture: QueueFixture,
  { url }: RabbitmqNode,
  options: RabbitmqOptions = {},
): () => Promise<void> {
  const transport = rabbitmq({ url, ...options });
  const { bq } = fixture.clientOn(transport, { retry: { baseMs: 1_000 }, deadLetter: true });
  const handled = new Set<unknown>();
  bq.handle(SAMPLE_URN, ({ n }, { attempt }) => {
    if ((n as number) % 5 === 0 && attempt === 1) throw new Error("the partner is busy");
    handled.add(n);
  });
  void bq.run({ concurrency: 10 });
  let sent = 0;
  return async () => {
    await Promise.all(Array.from({ length: 100 }, () => bq.publish(SAMPLE_URN, { n: sent++ })));
    await eventually(() => assert.equal(handled.size, sent), LONG_WAIT);
  };
}

clusterTest(
  "if a classic delay queue's node is down, retries use a spare delay queue and size() rejects",
  async (fixture, cluster) => {
    const [first, second] = cluster.nodes;
    const { queue } = fixture;
    await declareOn(first, queue, CLASSIC);
    await declareOn(second, delayQueueOf(queue, 1_000), delayArguments(queue, 1_000, false));
    const assertHandlesBatch = startWorker(fixture, first, { arguments: CLASSIC });
    await assertHandlesBatch();
    await waitUntilSafeToStop(second, cluster);
    await second.kill();
    await assertHandlesBatch();
    const admin = await Admin.open(first.url, { keep: true });
    fixture.onClose(() => admin.close());
    // The count would be null if the spare queue had not been declared.
    assert.equal(await admin.count(spareQueueOf(queue, 1_000)), 0);
    const tool = await fixture.opened(rabbitmq(first.url));
    await assert.rejects(tool.size!(queue), /delay\.1000.*its node may be down/);
  },
);

clusterTest(
  "retries continue when a quorum delay queue loses its majority",
  async (fixture, cluster) => {
    const [first, second] = cluster.nodes;
    const { queue } = fixture;
    await declareOn(first, queue);
    const singleReplica = {
      ...delayArguments(queue, 1_000, true),
      "x-quorum-initial-group-size": 1,
    };
    await declareOn(second, quorumDelayQueueOf(queue, 1_000), singleReplica);
    const assertHandlesBatch = startWorker(fixture, first);
    await assertHandlesBatch();
    await second.kill();
    await assertHandlesBatch();
  },
);

clusterTest(
  "a publish whose queue goes down before the confirmation is uncertain",
  async (fixture, cluster) => {
    const [first, , third] = cluster.nodes;
    const { queue } = fixture;
    await declareOn(third, queue, CLASSIC);
    const transport = await fixture.opened(rabbitmq(first.url));
    const publish = async () =>
      (await transport.publish(queue, [{ body: bytes(SAMPLE_BODY) }]))[0]!;
    assert.equal((await publish()).status, "confirmed");
    const healthyQueue = `${queue}.other`;
    await declareOn(first, healthyQueue, CLASSIC);
    await transport.publish(healthyQueue, [{ body: bytes(SAMPLE_BODY) }]);
    await third.freeze();
    const pending = publish();
    // This publish uses the same channel, so its confirmation shows that the first node has
    // forwarded the pending message.
    await transport.publish(healthyQueue, [{ body: bytes(SAMPLE_BODY) }]);
    await third.kill();
    assert.equal((await pending).status, "uncertain");
  },
);
