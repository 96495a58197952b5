/**
 * A minimal SQS client on plain HTTP, with which tests set up and inspect queues independently of
 * the transport. It knows nothing about envelopes.
 *
 * @module
 */

import { sqsPolicy } from "../../../transports/sqs/policy.ts";

/** An attribute as it is on the wire. `BinaryValue` is in base64. */
export interface WireAttribute {
  readonly DataType: string;
  readonly StringValue?: string;
  readonly BinaryValue?: string;
}

/** A message as it is on the wire. */
export interface WireMessage {
  readonly MessageId: string;
  readonly Body: string;
  readonly ReceiptHandle: string;
  readonly Attributes?: Readonly<Record<string, string>>;
  readonly MessageAttributes?: Readonly<Record<string, WireAttribute>>;
}

type Json = Readonly<Record<string, unknown>>;

/** A client for one SQS emulator. */
export class Peer {
  readonly #url: string;
  readonly #urls: Map<string, string> = new Map();

  /** @param url The emulator's endpoint. */
  constructor(url: string) {
    this.#url = url;
  }

  /** Sends one request, and rejects unless the status is 200. */
  async call(action: string, input: Json): Promise<Json> {
    const response = await fetch(this.#url, {
      method: "POST",
      headers: {
        "Content-Type": "application/x-amz-json-1.0",
        "X-Amz-Target": `AmazonSQS.${action}`,
        "Authorization": "AWS4-HMAC-SHA256 Credential=x/20260101/us-east-1/sqs/aws4_request, " +
          "SignedHeaders=host, Signature=0",
      },
      body: JSON.stringify(input),
    });
    const text = await response.text();
    if (response.status !== 200) throw new Error(`${action}: ${response.status} ${text}`);
    return text === "" ? {} : JSON.parse(text) as Json;
  }

  /** Creates a queue and its dead-letter queue. */
  async create(queue: string, attributes: Readonly<Record<string, string>> = {}): Promise<void> {
    const fifo: Record<string, string> = queue.endsWith(".fifo") ? { FifoQueue: "true" } : {};
    await this.#createOne(sqsPolicy().deadLetterQueue(queue), fifo);
    await this.#createOne(queue, { ...fifo, ...attributes });
  }

  async #createOne(QueueName: string, Attributes: Json): Promise<void> {
    await this.call("CreateQueue", { QueueName, Attributes });
  }

  /** Deletes a queue with its messages. */
  async deleteQueue(queue: string): Promise<void> {
    await this.call("DeleteQueue", { QueueUrl: await this.urlOf(queue) });
  }

  /** The URL of a queue. */
  async urlOf(queue: string): Promise<string> {
    const known = this.#urls.get(queue);
    if (known !== undefined) return known;
    const { QueueUrl } = await this.call("GetQueueUrl", { QueueName: queue });
    this.#urls.set(queue, String(QueueUrl));
    return String(QueueUrl);
  }

  /** Sends one message. */
  async send(
    queue: string,
    body: string,
    attributes: Readonly<Record<string, WireAttribute>> = {},
    overrides: Json = {},
  ): Promise<void> {
    const fifo = queue.endsWith(".fifo")
      ? { MessageGroupId: "peer", MessageDeduplicationId: crypto.randomUUID() }
      : {};
    await this.call("SendMessage", {
      QueueUrl: await this.urlOf(queue),
      MessageBody: body,
      MessageAttributes: attributes,
      ...fifo,
      ...overrides,
    });
  }

  /** Receives up to `max` messages, and leaves them in flight for `visibilitySeconds`. */
  async receive(
    queue: string,
    max = 1,
    visibilitySeconds = 30,
    waitSeconds = 5,
  ): Promise<WireMessage[]> {
    const { Messages = [] } = await this.call("ReceiveMessage", {
      QueueUrl: await this.urlOf(queue),
      MaxNumberOfMessages: max,
      WaitTimeSeconds: waitSeconds,
      VisibilityTimeout: visibilitySeconds,
      MessageAttributeNames: ["All"],
      AttributeNames: ["All"],
    });
    return Messages as WireMessage[];
  }

  /** Returns the bodies of all visible messages, which stay in flight. */
  async bodies(queue: string): Promise<string[]> {
    const page = (await this.receive(queue, 10, 3_600, 0)).map(({ Body }) => Body);
    return page.length === 0 ? [] : [...page, ...await this.bodies(queue)];
  }

  /** Deletes a message. */
  async remove(queue: string, { ReceiptHandle }: WireMessage): Promise<void> {
    await this.call("DeleteMessage", { QueueUrl: await this.urlOf(queue), ReceiptHandle });
  }

  /** Returns a queue's message counts by state. */
  async size(queue: string): Promise<{ ready: number; delayed: number; inFlight: number }> {
    const [ready, delayed, inFlight] = await this.count(queue);
    return { ready, delayed, inFlight };
  }

  /** Returns a queue's message counts as `[ready, delayed, inFlight]`. */
  async count(queue: string): Promise<readonly [number, number, number]> {
    const { Attributes } = await this.call("GetQueueAttributes", {
      QueueUrl: await this.urlOf(queue),
      AttributeNames: ["All"],
    });
    const attributes = Attributes as Record<string, string>;
    const countOf = (name: string): number =>
      Number(attributes[`ApproximateNumberOfMessages${name}`]);
    return [countOf(""), countOf("Delayed"), countOf("NotVisible")];
  }
}
