/**
 * Connects the shared transport suite and the SQS tests to an emulator (ElasticMQ or moto).
 *
 * @module
 */

import { SQSClient } from "@aws-sdk/client-sqs";
import type { SuiteFeatures, TransportHarness } from "@bq/core/testing";
import { sqs, type SqsOptions } from "@bq/sqs";
import { bytes, text } from "../../fixtures/bytes.ts";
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

/** A visibility timeout that is short enough for a test to wait for. */
const SHORT_LEASE_MS = 5_000;

/** Credentials that the emulators accept. */
export const CREDENTIALS = { accessKeyId: "test", secretAccessKey: "test" };

/** Returns the transport options for the emulator at `url`. */
export function optionsFor(url: string, overrides: SqsOptions = {}): SqsOptions {
  return {
    url: `sqs://us-east-1?endpoint=${encodeURIComponent(url)}`,
    credentials: CREDENTIALS,
    waitTimeMs: 1_000,
    ...overrides,
  };
}

/** Returns a unique queue name. */
export function freshQueue(fifo: boolean = false): string {
  return `q-${crypto.randomUUID()}${fifo ? ".fifo" : ""}`;
}

/** Creates a plain AWS SDK client. Its fixed user agent needs no Deno permission to read the OS. */
export function bareClient(url: string, overrides: object = {}): SQSClient {
  return new SQSClient({
    endpoint: url,
    region: "us-east-1",
    credentials: CREDENTIALS,
    requestHandler: new FetchHandler() as never,
    defaultUserAgentProvider: () => Promise.resolve([["test"]]),
    ...overrides,
  });
}

/**
 * Records receipt handles, so that a test can expire leases without the transport knowing. It can
 * also deny writes to dead-letter queues, because the emulators do not enforce permissions.
 */
class RequestInterceptor extends FetchHandler {
  forbidsDeadLetters = false;
  readonly handles: [queueUrl: string, handle: string][] = [];

  override async handle(
    request: Parameters<FetchHandler["handle"]>[0],
    options: Parameters<FetchHandler["handle"]>[1],
  ): ReturnType<FetchHandler["handle"]> {
    const target = new Headers(request.headers).get("x-amz-target");
    const decode = (body: string | Uint8Array): Record<string, unknown> =>
      JSON.parse(typeof body === "string" ? body : text(body));
    const isForbidden = this.forbidsDeadLetters && target === "AmazonSQS.SendMessageBatch" &&
      /-dlq(\.fifo)?$/.test(String(decode(request.body!)["QueueUrl"]));
    if (isForbidden) {
      const body = bytes('{"__type":"com.amazonaws.sqs#AccessDenied","message":"injected"}');
      return { response: { statusCode: 403, reason: "Forbidden", headers: {}, body } };
    }
    const result = await super.handle(request, options);
    if (target !== "AmazonSQS.ReceiveMessage") return result;
    const { Messages = [] } = decode(result.response.body);
    for (const { ReceiptHandle } of Messages as { ReceiptHandle: string }[]) {
      this.handles.push([String(decode(request.body!)["QueueUrl"]), ReceiptHandle]);
    }
    return result;
  }
}

/** Creates the harness for one test of the suite. */
export function sqsHarness(
  broker: RunningBroker,
  overrides: SqsOptions = {},
): TransportHarness {
  const peer = new Peer(broker.url);
  const requests = new RequestInterceptor();
  return {
    transport: ({ leaseMs = SHORT_LEASE_MS } = {}) =>
      sqs(optionsFor(broker.url, {
        clientOptions: { requestHandler: requests },
        visibilityTimeoutMs: leaseMs,
        ...overrides,
      })),
    async queue() {
      const queue = freshQueue(overrides.fifo);
      await peer.create(queue);
      return queue;
    },
    async publishVersion(queue, body, version) {
      await peer.send(queue, text(body), {
        "bq-schema-version": { DataType: "String", StringValue: version },
      });
    },
    failWrites(on) {
      requests.forbidsDeadLetters = on;
      return Promise.resolve();
    },
    async expireLease() {
      for (const [QueueUrl, ReceiptHandle] of requests.handles.splice(0)) {
        const input = { QueueUrl, ReceiptHandle, VisibilityTimeout: 0 };
        // The handle of a deleted message is invalid.
        await peer.call("ChangeMessageVisibility", input).catch(() => {});
        // Only another receive makes the first handle invalid.
        const receiveInput = { QueueUrl, MaxNumberOfMessages: 10, VisibilityTimeout: 0 };
        await peer.call("ReceiveMessage", receiveInput);
      }
    },
    ...(broker.owned ? { restartBroker: () => broker.restart() } : {}),
  };
}
