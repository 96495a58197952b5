/**
 * Publishes batches, compressed messages, chunks and null values with Pulsar's client for Python.
 *
 * @module
 */

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import process from "node:process";
import { SAMPLE_BODY } from "../../contract/vectors.ts";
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

const PUBLISH_NULL = `
import sys, pulsar
url, topic, count = sys.argv[1:4]
client = pulsar.Client(url, logger=pulsar.ConsoleLogger(pulsar.LoggerLevel.Error))
producer = client.create_producer(topic)
for _ in range(int(count)):
    producer.send(None, partition_key="k", properties={"tenant": "7"})
client.close()
`;

/** Publishes messages with a null value, the key `k` and the property `tenant`. */
export function publishNullValues(url: string, queue: string, count: number): Promise<void> {
  return runPython([PUBLISH_NULL, url, queue, `${count}`], "");
}

/**
 * Publishes the same body `count` times with the Python client.
 *
 * @param url The URL of the binary protocol.
 * @param producerOptions The keyword arguments of `create_producer`, as a Python dictionary.
 */
export function publishWithPython(
  url: string,
  queue: string,
  count: number,
  producerOptions: string,
  body: string = SAMPLE_BODY,
): Promise<void> {
  return runPython([PUBLISH, url, queue, `${count}`, producerOptions], body);
}

async function runPython(program: readonly string[], input: string): Promise<void> {
  const { status, stderr } = spawnSync(
    "python3",
    ["-c", ...program],
    {
      input,
      encoding: "utf8",
      env: { PYTHONPATH: await python("pulsar"), PATH: process.env["PATH"] ?? "" },
    },
  );
  assert.equal(status, 0, stderr);
}
