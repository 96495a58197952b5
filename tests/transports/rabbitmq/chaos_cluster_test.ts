/**
 * Three RabbitMQ nodes whose default type is quorum: a ledger through a kill, a freeze and a rolling drain, and
 * queues whose node is down.
 *
 * @module
 * @level long
 * @slow
 */

import assert from "node:assert/strict";
import { systemClock } from "@bq/core/codec";
import { delayQueueOf, quorumDelayQueueOf, rabbitmq, type RabbitmqOptions } from "@bq/rabbitmq";
import { delayArguments, spareQueueOf } from "../../../transports/rabbitmq/publishing/delays.ts";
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
/** A delay queue offers an unconfirmed message again after 5 s, not after three minutes. */
const VM = "-rabbit dead_letter_worker_publisher_confirm_timeout 5000";
const PATIENT = { timeoutMs: 240_000 } as const;
const CLASSIC = { "x-queue-type": "classic" } as const;

/** Runs a test on a cluster of its own. */
function it(
  name: string,
  work: (fixture: QueueFixture, cluster: RabbitmqCluster) => Promise<void>,
): void {
  test(name, async () => {
    const cluster = await startRabbitmqCluster(["default_queue_type = quorum"], VM);
    await new QueueFixture().run((fixture) => work(fixture, cluster)).finally(() => cluster.stop());
  }, { ignore, timeoutMs: 900_000 });
}

/** Declares a queue through a node, where a classic queue or the leader of a quorum queue then lives. */
async function declareOn(
  node: RabbitmqNode,
  queue: string,
  args: Record<string, unknown> = {},
): Promise<void> {
  const admin = await Admin.open(node.url, { keep: true });
  await admin.declare(queue, args);
  await admin.close();
}

/** Waits until the loss of this node leaves every quorum queue a majority. Only the logs say why a replica stays away. */
async function dispensable(node: RabbitmqNode, { nodes }: RabbitmqCluster): Promise<void> {
  try {
    await eventually(
      () => node.tool("rabbitmq-queues", "check_if_node_is_quorum_critical"),
      PATIENT,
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
it(
  "ledger: no confirmed message is lost through a kill, a freeze and a rolling drain",
  async (fixture, cluster) => {
    const [first, second] = cluster.nodes;
    await declareOn(first, fixture.queue);
    const confirmed = new Set<number>();
    const handled = new Set<number>();
    let handlings = 0;
    const connect = () => rabbitmq({ url: cluster.url, heartbeatMs: 2_000 });
    const options = { retry: { baseMs: 2_000 }, maxAttempts: 10, deadLetter: true };
    const workers = [0, 1, 2].map(() => fixture.clientOn(connect(), options));
    const runs = workers.map(({ bq }) => {
      // Every message waits in a delay queue once.
      bq.handle(SAMPLE_URN, ({ n }, { attempt }) => {
        if (attempt === 1) throw new Error("the partner is busy");
        handlings++;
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
    const progress = async (): Promise<void> => {
      const [published, done] = [confirmed.size, handled.size];
      await eventually(() => confirmed.size > published + 50 && handled.size > done + 50, PATIENT);
    };

    await progress();
    // A replica of the new delay queue that is not yet on disk would not work after the restart.
    await first.tool("rabbitmqctl", "eval", "[dets:sync(T) || T <- dets:all()].");
    await first.kill();
    await progress();
    await first.start();
    await dispensable(second, cluster);
    await second.freeze();
    await progress().finally(() => second.thaw());
    await progress();
    // A spare delay queue that a worker has declared in the freeze gets its replica on that node only at a restart.
    await second.shutDown();
    await second.start();
    for (const node of cluster.nodes) {
      await dispensable(node, cluster);
      await node.tool("rabbitmq-upgrade", "drain");
      await progress();
      await node.tool("rabbitmq-upgrade", "revive");
    }
    stop.abort();
    await producing;

    const lost = (): number[] => [...confirmed].filter((n) => !handled.has(n));
    await eventually(() => assert.deepEqual(lost(), []), PATIENT);
    await Promise.all([...workers.map(({ bq }) => bq.stop()), ...runs]);
    assert.deepEqual(workers.flatMap(({ seen }) => seen.of("deadLettered")), []);
    console.log(`${confirmed.size} confirmed, 0 lost, ${handlings - handled.size} duplicates`);
  },
);

/** Starts a worker on a node. The function that it returns waits for 100 messages, of which 20 fail once. */
function workOn(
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
    await eventually(() => assert.equal(handled.size, sent), PATIENT);
  };
}

it(
  "work goes on when the node of a classic delay queue goes down, and a count of it fails",
  async (fixture, cluster) => {
    const [first, second] = cluster.nodes;
    const { queue } = fixture;
    await declareOn(first, queue, CLASSIC);
    await declareOn(second, delayQueueOf(queue, 1_000), delayArguments(queue, 1_000, false));
    const configured = workOn(fixture, first, { arguments: CLASSIC });
    await configured();
    await dispensable(second, cluster);
    await second.kill();
    await configured();
    const admin = await Admin.open(first.url, { keep: true });
    fixture.onClose(() => admin.close());
    assert.equal(await admin.count(spareQueueOf(queue, 1_000)), 0);
    const tool = await fixture.opened(rabbitmq(first.url));
    await assert.rejects(tool.size!(queue), /delay\.1000.*its node may be down/);
  },
);

it("work goes on when a quorum delay queue loses its majority", async (fixture, cluster) => {
  const [first, second] = cluster.nodes;
  const { queue } = fixture;
  await declareOn(first, queue);
  const alone = { ...delayArguments(queue, 1_000, true), "x-quorum-initial-group-size": 1 };
  await declareOn(second, quorumDelayQueueOf(queue, 1_000), alone);
  const work = workOn(fixture, first);
  await work();
  await second.kill();
  await work();
});

it(
  "a publish whose queue goes down before the confirmation is uncertain",
  async (fixture, cluster) => {
    const [first, , third] = cluster.nodes;
    const { queue } = fixture;
    await declareOn(third, queue, CLASSIC);
    const transport = await fixture.opened(rabbitmq(first.url));
    const publish = async () =>
      (await transport.publish(queue, [{ body: bytes(SAMPLE_BODY) }]))[0]!;
    assert.equal((await publish()).status, "confirmed");
    const other = `${queue}.other`;
    await declareOn(first, other, CLASSIC);
    await transport.publish(other, [{ body: bytes(SAMPLE_BODY) }]);
    await third.freeze();
    const pending = publish();
    // It follows on the same channel, so the first node has passed the pending one on.
    await transport.publish(other, [{ body: bytes(SAMPLE_BODY) }]);
    await third.kill();
    assert.equal((await pending).status, "uncertain");
  },
);
