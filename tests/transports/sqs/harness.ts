/**
 * SQS as the transport suite and the tests beside it use it.
 *
 * @module
 */

import { SQSClient } from "@aws-sdk/client-sqs";
import type { SuiteFeatures, TransportHarness } from "@bq/core/testing";
import { sqs, type SqsOptions } from "@bq/sqs";
import { text } from "../../fixtures/bytes.ts";
import type { RunningBroker } from "../../fixtures/brokers/mod.ts";
import { FetchHandler } from "../../../transports/sqs/connecting/fetch_handler.ts";
import { Peer } from "./peer.ts";

/** The features of the test servers. */
export const FEATURES: SuiteFeatures = {
  versionGate: true,
  failWrites: true,
  expireLease: true,
  binaryBodies: false,
  bodyBytes: 250_000,
  leaseMs: 3_000,
  quietMs: 300,
};

/** A lease that a test can wait for, in milliseconds. */
const SHORT_LEASE_MS = 5_000;

/** Credentials that a stand-in takes. */
export const CREDENTIALS = { accessKeyId: "test", secretAccessKey: "test" };

/** Options for a stand-in. */
export function optionsFor(url: string, more: SqsOptions = {}): SqsOptions {
  return {
    url: `sqs://us-east-1?endpoint=${encodeURIComponent(url)}`,
    credentials: CREDENTIALS,
    waitTimeMs: 1_000,
    ...more,
  };
}

/** A name that no test has used before. */
export function freshQueue(fifo: boolean = false): string {
  return `q-${crypto.randomUUID()}${fifo ? ".fifo" : ""}`;
}

/** A client of the SDK itself, which needs no permission for the system's name on Deno. */
export function bareClient(url: string, more: object = {}): SQSClient {
  return new SQSClient({
    endpoint: url,
    region: "us-east-1",
    credentials: CREDENTIALS,
    requestHandler: new FetchHandler() as never,
    defaultUserAgentProvider: () => Promise.resolve([["test"]]),
    ...more,
  });
}

/** Keeps the receipt handles that pass, so that a test can end leases from outside. */
class Listening extends FetchHandler {
  readonly handles: [queueUrl: string, handle: string][] = [];

  override async handle(
    request: Parameters<FetchHandler["handle"]>[0],
    options: Parameters<FetchHandler["handle"]>[1],
  ): ReturnType<FetchHandler["handle"]> {
    const answer = await super.handle(request, options);
    const target = new Headers(request.headers).get("x-amz-target");
    if (target !== "AmazonSQS.ReceiveMessage") return answer;
    const decode = (body: string | Uint8Array): Record<string, unknown> =>
      JSON.parse(typeof body === "string" ? body : text(body));
    const { Messages = [] } = decode(answer.response.body);
    for (const { ReceiptHandle } of Messages as { ReceiptHandle: string }[]) {
      this.handles.push([String(decode(request.body!)["QueueUrl"]), ReceiptHandle]);
    }
    return answer;
  }
}

/** Prepares a stand-in for one test of the suite. */
export function sqsHarness(
  broker: RunningBroker,
  more: SqsOptions = {},
): TransportHarness {
  const queues: string[] = [];
  const peer = new Peer(broker.url);
  const listening = new Listening();
  return {
    transport: ({ leaseMs = SHORT_LEASE_MS } = {}) =>
      sqs(optionsFor(broker.url, {
        clientOptions: { requestHandler: listening },
        visibilityTimeoutMs: leaseMs,
        ...more,
      })),
    async queue() {
      const queue = freshQueue(more.fifo);
      queues.push(queue);
      await peer.create(queue);
      return queue;
    },
    async publishVersion(queue, body, version) {
      await peer.send(queue, text(body), {
        "bq-schema-version": { DataType: "String", StringValue: version },
      });
    },
    async failWrites(on) {
      for (const queue of queues) await peer.forbidDead(queue, on);
    },
    async expireLease() {
      for (const [QueueUrl, ReceiptHandle] of listening.handles.splice(0)) {
        const input = { QueueUrl, ReceiptHandle, VisibilityTimeout: 0 };
        // The handle of a deleted message is invalid.
        await peer.call("ChangeMessageVisibility", input).catch(() => {});
        // Only another receive makes the first handle invalid.
        const again = { QueueUrl, MaxNumberOfMessages: 10, VisibilityTimeout: 0 };
        await peer.call("ReceiveMessage", again);
      }
    },
    ...(broker.owned ? { restartBroker: () => broker.restart() } : {}),
  };
}
