/**
 * Writes dead letters, for a worker and for Lambda, even if the dead-letter queue does not exist.
 *
 * A letter first goes to the queue that the client names. If SQS cannot find that queue, the
 * RedrivePolicy of the _source_, the queue on which the message failed, decides what happens:
 *
 * - With a policy, the letter goes to the policy's target. SQS would move the message there anyway,
 *   but only after its handler had run again at each receive up to `maxReceiveCount`.
 * - Without a policy, the dead-letter queue is created.
 *
 * None of this sends a request before the first dead letter. Contract: S34.
 *
 * @module
 */

import {
  ConnectionError,
  type Delivery,
  messageOf,
  Once,
  type PublishOutcome,
  raceAbort,
} from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import { isDenied, isExistingQueue, isMissingQueue } from "../errors.ts";
import type { SqsOutgoing } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";
import { MAX_RETENTION_SECONDS, sqsPolicy } from "../policy.ts";
import type { Publisher } from "../publisher.ts";
import { createQueue, parseRedriveTarget, readAttributes } from "./queues.ts";
import { fifoAttributesOf } from "./fifo.ts";

/** AWS documents that a new queue can be used only after one second. */
const NEW_QUEUE_WAIT_MS = 1_000;

export interface DeadLetter {
  /** The SQS queue on which the message failed. Undefined if a webhook has received it. */
  readonly source: string | undefined;
  /** The dead-letter queue that the client names. */
  readonly queue: string;
  readonly message: SqsOutgoing;
}

/** Writes the dead letters of one transport. */
export class DeadLetters {
  readonly #options: ResolvedOptions;
  readonly #connection: BrokerConnection;
  readonly #publisher: Publisher;
  /** The policy's targets that accepted their last letter, by `routeOf`. They are tried first. */
  readonly #targets: Map<string, string> = new Map();
  /** The calls of `#provideQueue` in flight, which concurrent letters share. */
  readonly #pendingQueues: Map<string, Promise<string | undefined>> = new Map();
  readonly #warnings: Once = new Once();

  constructor(options: ResolvedOptions, connection: BrokerConnection, publisher: Publisher) {
    this.#options = options;
    this.#connection = connection;
    this.#publisher = publisher;
  }

  /** Writes a letter. If it goes to the policy's target, `delivery.deadLetteredTo` is set. */
  async write(
    letter: DeadLetter,
    delivery: Delivery | undefined,
    signal: AbortSignal | undefined,
  ): Promise<PublishOutcome> {
    const { queue, outcome } = await this.#send(letter, signal);
    if (queue === letter.queue || outcome.status !== "confirmed") return outcome;
    if (delivery !== undefined) delivery.deadLetteredTo = queue;
    this.#targets.set(routeOf(letter), queue);
    this.#warnOfUnusedName(letter, queue);
    return outcome;
  }

  /** Returns the outcome of the last send, and the queue to which it went. */
  async #send(
    letter: DeadLetter,
    signal: AbortSignal | undefined,
  ): Promise<{ readonly queue: string; readonly outcome: PublishOutcome }> {
    const route = routeOf(letter);
    const send = async (queue: string): Promise<PublishOutcome> =>
      (await this.#publisher.publish(queue, [letter.message], signal))[0]!;

    let queue = this.#targets.get(route) ?? letter.queue;
    let outcome = await send(queue);
    // IAM may deny a write to a missing queue, instead of reporting that it is missing.
    const isMissing = failedWith(outcome, isMissingQueue);
    if (!isMissing && !failedWith(outcome, isDenied)) return { queue, outcome };

    this.#targets.delete(route);
    try {
      const provided = await raceAbort(this.#provideQueueOnce(letter, isMissing), signal);
      if (provided === undefined) return { queue, outcome };
      queue = provided;
      outcome = await send(queue);
      if (queue === letter.queue && failedWith(outcome, isMissingQueue)) {
        await this.#connection.context.clock.sleep(NEW_QUEUE_WAIT_MS, signal);
        outcome = await send(queue);
      }
    } catch (error) {
      if (!isMissing) return { queue, outcome };
      return {
        queue,
        outcome: { status: "failed", error: missingQueueError(letter.queue, error) },
      };
    }
    return { queue, outcome };
  }

  #provideQueueOnce(letter: DeadLetter, isMissing: boolean): Promise<string | undefined> {
    const route = routeOf(letter);
    const pending = this.#pendingQueues.get(route) ??
      this.#provideQueue(letter, isMissing).finally(() => this.#pendingQueues.delete(route));
    this.#pendingQueues.set(route, pending);
    return pending;
  }

  /** Returns the policy's target or the newly created queue, or undefined if there is neither. */
  async #provideQueue(
    { source, queue, message }: DeadLetter,
    isMissing: boolean,
  ): Promise<string | undefined> {
    const [redrivePolicy, KmsMasterKeyId] = source === undefined ? [] : await readAttributes(
      this.#connection,
      "inspect",
      source,
      ["RedrivePolicy", "KmsMasterKeyId"],
      message.account,
    );
    const target = parseRedriveTarget(redrivePolicy)?.queue;
    if (target !== undefined) return target === queue ? undefined : target;
    if (!isMissing) return undefined;
    await createQueue(this.#connection, queue, {
      ...fifoAttributesOf(queue, this.#options),
      MessageRetentionPeriod: String(MAX_RETENTION_SECONDS),
      ...(KmsMasterKeyId && { KmsMasterKeyId }),
    }).catch((error) => {
      // Someone else has just created the queue, with other attributes.
      if (!isExistingQueue(error.cause)) throw error;
    });
    return queue;
  }

  /** Warns once if letters bypass a queue whose name the user has chosen. */
  #warnOfUnusedName(letter: DeadLetter, target: string): void {
    const { source, queue } = letter;
    if (source === undefined || queue === sqsPolicy().deadLetterQueue(source)) return;
    if (!this.#warnings.first(routeOf(letter))) return;
    const message = `the dead-letter queue '${queue}' does not exist or refuses these ` +
      `credentials, so the dead letters of '${source}' go to '${target}', the target of its ` +
      "RedrivePolicy; create the queue and allow sqs:SendMessage on it, or correct 'deadLetter'";
    this.#connection.context.emit({ type: "warning", code: "noDeadLetterQueue", message });
  }
}

function routeOf({ source, queue, message }: DeadLetter): string {
  return JSON.stringify([message.account, source, queue]);
}

/** Returns true if a write has failed, and its error or one of the causes matches. */
function failedWith(outcome: PublishOutcome, matches: (error: unknown) => boolean): boolean {
  if (outcome.status !== "failed") return false;
  for (let error: unknown = outcome.error; error instanceof Error; error = error.cause) {
    if (matches(error)) return true;
  }
  return false;
}

function missingQueueError(queue: string, cause: unknown): ConnectionError {
  const message = `Cannot publish to '${queue}': the queue does not exist or is not visible to ` +
    `these credentials, and could not be created (${messageOf(cause)}); create it and allow ` +
    "sqs:SendMessage on it, or allow sqs:CreateQueue, and sqs:GetQueueAttributes on the work queue";
  return new ConnectionError(message, { cause, fatal: true });
}
