/**
 * The baselines for Pulsar: a bare WebSocket loop, and Python's native client.
 *
 * @module
 */

import { spawnSync } from "node:child_process";
import process from "node:process";
import { python } from "../../tests/fixtures/interop/python.ts";
import { bareMessage } from "../support/bare_message.ts";
import { countdown, dataOf, perSecond, URN } from "../support/load.ts";

const DATA: object = dataOf(0);

function opened(url: string): Promise<WebSocket> {
  return new Promise((resolve, reject) => {
    const socket = new WebSocket(url);
    socket.onopen = (): void => resolve(socket);
    socket.onerror = (): void => reject(new Error(`Cannot connect to '${url}'`));
  });
}

/** A frame with the same body and the same properties as ours. */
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

/** Publishes with `window` unconfirmed messages; messages a second. */
export async function barePublish(
  url: string,
  topic: string,
  count: number,
  window: number,
): Promise<number> {
  const socket = await opened(`${url}/ws/v2/producer/persistent/public/default/${topic}`);
  const { done, tick } = countdown(count);
  let [sent, open] = [0, 0];
  const fill = (): void => {
    while (sent < count && open < window) {
      socket.send(bareFrame(sent++));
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
  return perSecond(count, took);
}

/** Reads a backlog with the service's defaults and a new subscription, the subscribe included; messages a second. */
export async function bareReceive(url: string, topic: string, count: number): Promise<number> {
  const path = `consumer/persistent/public/default/${topic}/${crypto.randomUUID()}`;
  const { done, tick } = countdown(count);
  const start = performance.now();
  const socket = new WebSocket(
    `${url}/ws/v2/${path}?subscriptionType=Shared&subscriptionInitialPosition=Earliest`,
  );
  socket.onmessage = ({ data }): void => {
    const { messageId, payload } = JSON.parse(data);
    JSON.parse(Buffer.from(payload, "base64").toString());
    socket.send(JSON.stringify({ messageId }));
    tick();
  };
  await done;
  const took = performance.now() - start;
  socket.close();
  return perSecond(count, took);
}

/** The clock starts before the subscribe, because the client prefetches 1,000 messages from then on. */
const PYTHON = `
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

/** Reads a backlog with the defaults of Python's native client and a new subscription; messages a second. */
export async function pythonReceive(
  binaryUrl: string,
  topic: string,
  count: number,
): Promise<number> {
  const { status, stdout, stderr } = spawnSync(
    "python3",
    ["-c", PYTHON, binaryUrl, topic, crypto.randomUUID(), `${count}`],
    {
      encoding: "utf8",
      env: { PYTHONPATH: await python("pulsar"), PATH: process.env["PATH"] ?? "" },
    },
  );
  const rate = /RATE ([\d.]+)/.exec(stdout)?.[1];
  if (status !== 0 || rate === undefined) throw new Error(stderr);
  return Number(rate);
}
