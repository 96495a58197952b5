/**
 * Publishes batches, compressed messages and chunks with Pulsar's client for Python.
 *
 * @module
 */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import process from "node:process";
import { B0 } from "../../contract/vectors.ts";
import { python } from "../../fixtures/interop/python.ts";

const PUBLISH = `
import sys, pulsar
url, topic, count, more = sys.argv[1:5]
client = pulsar.Client(url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
producer = client.create_producer(topic, **eval(more))
body = sys.stdin.buffer.read()
for _ in range(int(count)):
    producer.send_async(body, lambda *_: None) if int(count) > 1 else producer.send(body)
producer.flush()
client.close()
`;

/**
 * The native client publishes.
 *
 * @param url The URL of the binary protocol.
 * @param queue The queue.
 * @param count The number of messages.
 * @param more Options of its producer, in Python.
 * @param body The body of each.
 */
export async function publishWithPython(
  url: string,
  queue: string,
  count: number,
  more: string,
  body: string = B0,
): Promise<void> {
  const { status, stderr } = spawnSync(
    "python3",
    ["-c", PUBLISH, url, queue, `${count}`, more],
    {
      input: body,
      encoding: "utf8",
      env: { PYTHONPATH: await python("pulsar"), PATH: process.env["PATH"] ?? "" },
    },
  );
  assert.equal(status, 0, stderr);
}
