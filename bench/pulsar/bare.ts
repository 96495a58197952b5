/**
 * The baselines for the Pulsar benchmark, which do not use this library: plain loops on Pulsar's
 * WebSocket API, and Python's native client. Each measurement returns messages per second.
 *
 * @module
 */

import { spawnSync } from "node:child_process";
import process from "node:process";
import { python } from "../../tests/fixtures/interop/python.ts";
import { bareMessage } from "../support/bare_message.ts";
import { countdown, dataOf, perSecond, URN } from "../support/load.ts";

const DATA: object = dataOf(0);

function openSocket(url: string): Promise<WebSocket> {
  return new Promise((resolve, reject) => {
    const socket = new WebSocket(url);
    socket.onopen = (): void => resolve(socket);
    socket.onerror = (): void => reject(new Error(`Cannot connect to '${url}'`));
  });
}

/**
 * Builds a producer frame with the same body and properties that this library sends. `context` is
 * the request id that Pulsar echoes in its confirmation.
 */
export function bareFrame(context: number): string {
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

/** Measures publishing with up to `window` unconfirmed messages in flight. */
export async function barePublish(
  url: string,
  topic: string,
  count: number,
  window: number,
): Promise<number> {
  const socket = await openSocket(`${url}/ws/v2/producer/persistent/public/default/${topic}`);
  const { done, tick } = countdown(count);
  let [sent, unconfirmed] = [0, 0];
  const fillWindow = (): void => {
    while (sent < count && unconfirmed < window) {
      socket.send(bareFrame(sent++));
      unconfirmed++;
    }
  };
  socket.onmessage = ({ data }): void => {
    if (JSON.parse(data).result !== "ok") throw new Error(data);
    unconfirmed--;
    tick();
    fillWindow();
  };
  const startMs = performance.now();
  fillWindow();
  await done;
  const elapsedMs = performance.now() - startMs;
  socket.close();
  return perSecond(count, elapsedMs);
}

/**
 * Measures reading a backlog on a new subscription, with the WebSocket service's default settings.
 * The time includes subscribing.
 */
export async function bareReceive(url: string, topic: string, count: number): Promise<number> {
  const path = `consumer/persistent/public/default/${topic}/${crypto.randomUUID()}`;
  const { done, tick } = countdown(count);
  const startMs = performance.now();
  const socket = new WebSocket(
    `${url}/ws/v2/${path}?subscriptionType=Shared&subscriptionInitialPosition=Earliest`,
  );
  socket.onmessage = ({ data }): void => {
    const { messageId, payload } = JSON.parse(data);
    JSON.parse(Buffer.from(payload, "base64").toString());
    // A frame that holds only the id acknowledges the message.
    socket.send(JSON.stringify({ messageId }));
    tick();
  };
  await done;
  const elapsedMs = performance.now() - startMs;
  socket.close();
  return perSecond(count, elapsedMs);
}

/** The clock starts before `subscribe`, which already starts to prefetch 1,000 messages. */
const PYTHON_CONSUMER = `
import json, sys, time, pulsar
url, topic, subscription, count = sys.argv[1], sys.argv[2], sys.argv[3], int(sys.argv[4])
client = pulsar.Client(url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
client.get_topic_partitions(topic)
start = time.monotonic()
consumer = client.subscribe(topic, subscription, consumer_type=pulsar.ConsumerType.Shared,
    initial_position=pulsar.InitialPosition.Earliest)
for _ in range(count):
    message = consumer.receive()
    json.loads(message.data()), message.properties()
    consumer.acknowledge(message)
print("RATE", count / (time.monotonic() - start))
client.close()
`;

/** Measures reading a backlog on a new subscription, with the Python client's default settings. */
export async function pythonReceive(
  binaryUrl: string,
  topic: string,
  count: number,
): Promise<number> {
  const { status, stdout, stderr } = spawnSync(
    "python3",
    ["-c", PYTHON_CONSUMER, binaryUrl, topic, crypto.randomUUID(), `${count}`],
    {
      encoding: "utf8",
      env: { PYTHONPATH: await python("pulsar"), PATH: process.env["PATH"] ?? "" },
    },
  );
  const rate = /RATE ([\d.]+)/.exec(stdout)?.[1];
  if (status !== 0 || rate === undefined) throw new Error(stderr);
  return Number(rate);
}
