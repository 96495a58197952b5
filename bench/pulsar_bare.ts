/**
 * The baselines for Pulsar: a bare WebSocket loop, and Python's native client.
 *
 * @module
 */

import { spawnSync } from "node:child_process";
import process from "node:process";
import type { RunningPulsar } from "../tests/fixtures/brokers/mod.ts";
import { python } from "../tests/fixtures/interop/python.ts";
import { bareMessage } from "./bare_message.ts";
import { countdown, dataOf, perSecond, URN } from "./load.ts";

const DATA: object = dataOf(0);

/** One way of working on a queue of its own; gives messages a second. */
export type Way = (broker: RunningPulsar, count: number) => Promise<number>;

function opened(url: string): Promise<WebSocket> {
  return new Promise((resolve, reject) => {
    const socket = new WebSocket(url);
    socket.onopen = (): void => resolve(socket);
    socket.onerror = (): void => reject(new Error(`Cannot connect to '${url}'`));
  });
}

/** A frame with the same body and the same properties as ours. */
function frame(context: number): string {
  const { id, traceId, text } = bareMessage(URN, DATA);
  return JSON.stringify({
    payload: Buffer.from(text).toString("base64"),
    properties: {
      "bq-job": URN,
      "bq-trace-id": traceId,
      "bq-message-id": id,
      "bq-schema-version": "1",
      "bq-source-lang": "node",
      "bq-attempts": "0",
    },
    context: String(context),
  });
}

async function send(
  { url }: RunningPulsar,
  topic: string,
  count: number,
  window: number,
): Promise<number> {
  const socket = await opened(`${url}/ws/v2/producer/persistent/public/default/${topic}`);
  const { done, tick } = countdown(count);
  let [sent, open] = [0, 0];
  const fill = (): void => {
    while (sent < count && open < window) {
      socket.send(frame(sent++));
      open++;
    }
  };
  socket.onmessage = ({ data }): void => {
    if (JSON.parse(data).result !== "ok") throw new Error(data);
    open--;
    tick();
    fill();
  };
  const start = performance.now();
  fill();
  await done;
  const took = performance.now() - start;
  socket.close();
  return took;
}

/** Publishes with `window` unconfirmed messages. */
export function barePublish(window: number): Way {
  return async (broker, count) =>
    perSecond(count, await send(broker, `bench-${crypto.randomUUID()}`, count, window));
}

/** Receives with `window` permits, reads each body and acknowledges it. */
export function bareReceive(window: number): Way {
  return async (broker, count) => {
    const topic = `bench-${crypto.randomUUID()}`;
    await send(broker, topic, count, 500);
    const query = new URLSearchParams({
      pullMode: "true",
      receiverQueueSize: "0",
      subscriptionType: "Shared",
      subscriptionInitialPosition: "Earliest",
    });
    const path = `consumer/persistent/public/default/${topic}/babelqueue`;
    // The time of the worker includes its subscribe, too.
    const start = performance.now();
    const socket = await opened(`${broker.url}/ws/v2/${path}?${query}`);
    const { done, tick } = countdown(count);
    socket.onmessage = ({ data }): void => {
      const { messageId, payload } = JSON.parse(data);
      JSON.parse(Buffer.from(payload, "base64").toString());
      socket.send(JSON.stringify({ messageId }));
      socket.send('{"type":"permit","permitMessages":1}');
      tick();
    };
    socket.send(JSON.stringify({ type: "permit", permitMessages: window }));
    await done;
    const took = performance.now() - start;
    socket.close();
    return perSecond(count, took);
  };
}

const NATIVE = `
import sys, time, pulsar
url, topic, count = sys.argv[1], sys.argv[2], int(sys.argv[3])
client = pulsar.Client(url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
consumer = client.subscribe(topic, "babelqueue", consumer_type=pulsar.ConsumerType.Shared,
    initial_position=pulsar.InitialPosition.Earliest)
producer = client.create_producer(topic, block_if_queue_full=True, max_pending_messages=100)
body = sys.stdin.buffer.read()
for _ in range(count):
    producer.send_async(body, lambda *_: None)
producer.flush()
published = time.monotonic()
for _ in range(count):
    consumer.acknowledge(consumer.receive())
ended = time.monotonic()
client.close()
print("RATE", count / (ended - published))
`;

/** Receives and acknowledges with the native client of Python. */
export const nativeReceive: Way = async (broker, count) => {
  const { status, stdout, stderr } = spawnSync(
    "python3",
    ["-c", NATIVE, broker.binaryUrl, `bench-${crypto.randomUUID()}`, `${count}`],
    {
      input: bareMessage(URN, DATA).text,
      encoding: "utf8",
      env: { PYTHONPATH: await python("pulsar"), PATH: process.env["PATH"] ?? "" },
    },
  );
  const rate = /RATE ([\d.]+)/.exec(stdout)?.[1];
  if (status !== 0 || rate === undefined) throw new Error(stderr);
  return Number(rate);
};
