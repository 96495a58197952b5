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

const PAYLOAD: object = dataOf(0);

function openSocket(url: string): Promise<WebSocket> {
  return new Promise((resolve, reject) => {
    const socket = new WebSocket(url);
    socket.onopen = (): void => resolve(socket);
    socket.onerror = (): void => reject(new Error(`Cannot connect to '${url}'`));
  });
}

/**
 * Builds a producer frame with the same body and properties that this library sends. Pulsar echoes
 * `requestId` in its confirmation.
 */
export function bareFrame(requestId: number): string {
  const { id, traceId, text } = bareMessage(URN, PAYLOAD);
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
    context: String(requestId),
  });
}

/** Measures publishing with up to `maxInFlight` unconfirmed messages. */
export async function barePublish(
  url: string,
  topic: string,
  count: number,
  maxInFlight: number,
): Promise<number> {
  const socket = await openSocket(`${url}/ws/v2/producer/persistent/public/default/${topic}`);
  const { done, tick } = countdown(count);
  let [sent, unconfirmed] = [0, 0];
  const sendUpToLimit = (): void => {
    while (sent < count && unconfirmed < maxInFlight) {
      socket.send(bareFrame(sent++));
      unconfirmed++;
    }
  };
  socket.onmessage = ({ data }): void => {
    if (JSON.parse(data).result !== "ok") throw new Error(data);
    unconfirmed--;
    tick();
    sendUpToLimit();
  };
  const startMs = performance.now();
  sendUpToLimit();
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
    // The result is unused. Parsing is part of the work that every measured consumer does.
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

/** Prints its rate. Timing starts before `subscribe`, which begins to prefetch 1,000 messages. */
const PYTHON_CONSUMER_SCRIPT = `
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
    ["-c", PYTHON_CONSUMER_SCRIPT, binaryUrl, topic, crypto.randomUUID(), `${count}`],
    {
      encoding: "utf8",
      env: { PYTHONPATH: await python("pulsar"), PATH: process.env["PATH"] ?? "" },
    },
  );
  const rate = /RATE ([\d.]+)/.exec(stdout)?.[1];
  if (status !== 0 || rate === undefined) throw new Error(stderr);
  return Number(rate);
}
