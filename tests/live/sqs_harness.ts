/**
 * Prepares a user's SQS account for one test, and deletes the queues that the test has created.
 *
 * @module
 */

import { QueueDoesNotExist, SQS } from "@aws-sdk/client-sqs";
import { systemClock } from "@bq/core/codec";
import type { HarnessTransportOptions, TransportHarness } from "@bq/core/testing";
import type { Transport } from "@bq/core/transport";
import { sqs } from "@bq/sqs";
import { eventually } from "../../features/testing/suite/fixture.ts";
import { withOverrides } from "../../features/testing/suite/checked_transport.ts";
import { resolveOptions } from "../../transports/sqs/options.ts";
import { sqsPolicy } from "../../transports/sqs/policy.ts";
import { text } from "../fixtures/bytes.ts";
import { CountingHandler } from "./sqs_counting_handler.ts";

/** On AWS, counts and the list of queues lag by up to a minute. The rest is a margin. */
export const LAG_TIMEOUT_MS = 90_000;
/** AWS requires this wait between the creation of a queue and its first use. */
const NEW_QUEUE_WAIT_MS = 1_000;
/** An aborted poll can hide a message for one lease, and the suite waits 30 s for a message. */
const LEASE_MS = 10_000;

/** The queues and transports of one test. The SDK finds the credentials. */
export class LiveSqsHarness implements TransportHarness {
  readonly #url: string;
  readonly #fifo: boolean;
  readonly #handler: CountingHandler = new CountingHandler();
  readonly #admin: SQS;
  /** The URL of each queue by name. It is undefined until SQS has confirmed the creation. */
  readonly #created: Map<string, string | undefined> = new Map();

  constructor(url: string, fifo: boolean) {
    const { region, endpoint } = resolveOptions({ url });
    this.#url = url;
    this.#fifo = fifo;
    this.#admin = new SQS({
      ...(region && { region }),
      ...(endpoint && { endpoint }),
      requestHandler: this.#handler as never,
    });
  }

  /** Creates a transport that lets SQS catch up before it takes a snapshot or lists the queues. */
  transport({ leaseMs = LEASE_MS }: HarnessTransportOptions = {}): Transport {
    const inner = sqs(this.#url, {
      fifo: this.#fifo,
      visibilityTimeoutMs: leaseMs,
      waitTimeMs: 1_000,
      clientOptions: { requestHandler: this.#handler },
    });
    return withOverrides<Transport>(inner, {
      subscribe: async (queue, options) => {
        if (options.snapshot) await this.#waitForCount(inner, queue);
        return await inner.subscribe(queue, options);
      },
      queues: () => this.#listWithCreated(inner),
    });
  }

  async queue(): Promise<string> {
    const queue = `bq-live-${crypto.randomUUID()}${this.#fifo ? ".fifo" : ""}`;
    for (const QueueName of [queue, sqsPolicy().deadLetterQueue(queue)]) {
      // If the response is lost, the queue may still exist, so record its name first.
      this.#created.set(QueueName, undefined);
      const { QueueUrl } = await this.#admin.createQueue({
        QueueName,
        ...(this.#fifo && { Attributes: { FifoQueue: "true" } }),
      });
      this.#created.set(QueueName, QueueUrl);
    }
    await systemClock.sleep(NEW_QUEUE_WAIT_MS);
    return queue;
  }

  async publishVersion(queue: string, body: Uint8Array, version: string): Promise<void> {
    await this.#admin.sendMessage({
      QueueUrl: this.#created.get(queue),
      MessageBody: text(body),
      MessageAttributes: { "bq-schema-version": { DataType: "String", StringValue: version } },
      ...(this.#fifo && { MessageGroupId: "one", MessageDeduplicationId: crypto.randomUUID() }),
    });
  }

  /** Deletes the queues of this test. Returns an error message for each queue that may remain. */
  async deleteQueues(): Promise<string[]> {
    const failures: string[] = [];
    for (const [QueueName, url] of this.#created) {
      try {
        const QueueUrl = url ?? (await this.#admin.getQueueUrl({ QueueName })).QueueUrl;
        await this.#admin.deleteQueue({ QueueUrl });
      } catch (error) {
        if (error instanceof QueueDoesNotExist) continue;
        failures.push(`Cannot delete queue '${QueueName}': ${error}`);
      }
    }
    this.#admin.destroy();
    return failures;
  }

  /** A snapshot ends at the queue's count, so it would miss messages that are not counted yet. */
  #waitForCount(transport: Transport, queue: string): Promise<void> {
    return eventually(`SQS counts every message of '${queue}'`, async () => {
      const { ready } = await transport.size!(queue);
      return ready >= this.#handler.countOf(queue);
    }, LAG_TIMEOUT_MS);
  }

  async *#listWithCreated(transport: Transport): AsyncGenerator<string> {
    let names: string[] = [];
    await eventually("SQS lists the new queues", async () => {
      names = await Array.fromAsync(transport.queues!());
      return this.#created.keys().every((name) => names.includes(name));
    }, LAG_TIMEOUT_MS);
    yield* names;
  }
}
