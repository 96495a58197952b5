/**
 * An outbox on SQLite, and a broker whose answer to each publish the test chooses.
 *
 * @module
 */

import {
  BabelQueue,
  type BabelQueueEvent,
  ConnectionError,
  memory,
  PublishUncertainError,
} from "../../mod.ts";
import type { Transport } from "@bq/core/transport";
import type { Outgoing, PublishOutcome } from "../../transports/kit/mod.ts";
import {
  Outbox,
  type OutboxRelay,
  type OutboxRelayOptions,
  sqliteStore,
  type SqlOutboxStore,
} from "../../outbox/mod.ts";
import { text } from "../fixtures/bytes.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { openSqlite } from "../fixtures/databases.ts";

export const URN = "urn:babel:orders:created";
/** Polls and retries within milliseconds, and neither reports the backlog nor purges. */
export const FAST_RELAY: OutboxRelayOptions = {
  pollIntervalMs: 5,
  backoffStepMs: 1,
  backlogIntervalMs: 0,
};

/**
 * The broker's answer to one message.
 *
 * - `confirmed`: the message is queued.
 * - `refused`: the publish fails, but a retry may succeed.
 * - `denied`: the publish fails with a fatal `ConnectionError`, as for a missing queue.
 * - `unsupported`: the publish can never succeed.
 * - `uncertain`: the message is queued, but its confirmation is lost.
 * - `down`: the publish fails, and the transport reports that it is disconnected.
 */
export type Answer = "confirmed" | "refused" | "denied" | "unsupported" | "uncertain" | "down";

/** Creates a memory transport that calls `answer` to decide the outcome of each message. */
export function scriptedTransport(answer: (message: Outgoing, queue: string) => Answer): Transport {
  const inner = memory();
  let emit: (event: { type: "connected" } | { type: "disconnected" }) => void;
  return {
    ...inner,
    name: "scripted",
    capabilities: inner.capabilities,
    policy: inner.policy,
    open(context, options) {
      emit = context.emit;
      return inner.open(context, options);
    },
    async publish(queue, messages, options) {
      const outcomes: PublishOutcome[] = [];
      for (const message of messages) {
        const reply = answer(message, queue);
        if (reply === "confirmed" || reply === "uncertain") {
          await inner.publish(queue, [message], options);
        }
        if (reply !== "down") emit({ type: "connected" });
        outcomes.push(outcomeOf(reply));
        if (reply === "down") emit({ type: "disconnected" });
      }
      return outcomes;
    },
    subscribe: (queue, options) => inner.subscribe(queue, options),
    peek: (queue, options) => inner.peek!(queue, options),
    size: (queue) => inner.size!(queue),
    close: (options) => inner.close(options),
    [Symbol.asyncDispose]: () => inner.close(),
  };
}

function outcomeOf(reply: Answer): PublishOutcome {
  switch (reply) {
    case "confirmed":
      return { status: "confirmed" };
    case "uncertain":
      return { status: "uncertain", error: new PublishUncertainError("no answer") };
    case "down":
      return { status: "failed", error: new Error("the line is cut") };
    case "unsupported":
      return {
        status: "failed",
        error: Object.assign(new Error("too large"), { code: "unsupported" }),
      };
    case "denied":
      return { status: "failed", error: new ConnectionError("no such queue", { fatal: true }) };
    case "refused":
      return { status: "failed", error: new Error("refused") };
  }
}

export interface Fixture {
  readonly bq: BabelQueue;
  readonly store: SqlOutboxStore;
  /** The database client, as a transaction for `save`. */
  readonly client: unknown;
  readonly events: BabelQueueEvent[];
  /** Writes a row with the payload `{ n }` for the queue `orders`, and returns its message id. */
  write(n: number, key?: string): Promise<string>;
  /** Returns the `n` of each message on the queue `orders`, in order. */
  published(): Promise<number[]>;
  /** Returns the events of one type that the client has emitted so far. */
  eventsOf<Type extends BabelQueueEvent["type"]>(
    type: Type,
  ): Extract<BabelQueueEvent, { type: Type }>[];
}

/**
 * Registers the test "OutboxRelay <behaviour>", with a SQLite outbox and a scripted transport.
 * `answer` receives the payload's `n`, and how many times it has been sent, including this time.
 */
export function withOutbox(
  behaviour: string,
  answer: (n: number, times: number) => Answer,
  body: (fixture: Fixture) => Promise<void>,
): void {
  test(`OutboxRelay ${behaviour}`, async () => {
    const sendCounts: Map<number, number> = new Map();
    const transport = scriptedTransport(({ body }) => {
      const { n } = JSON.parse(text(body)).data;
      const times = (sendCounts.get(n) ?? 0) + 1;
      sendCounts.set(n, times);
      return answer(n, times);
    });
    const events: BabelQueueEvent[] = [];
    const bq = new BabelQueue(transport, {
      queue: "orders",
      onEvent: (event) => events.push(event),
    });
    const { client, close } = await openSqlite(":memory:");
    const store = sqliteStore(client);
    await store.migrate();
    const outbox = new Outbox(bq, store);
    try {
      await body({
        bq,
        store,
        client,
        events,
        write: (n, key) => outbox.publish(client, URN, { n }, key === undefined ? {} : { key }),
        published: () => peekNumbers(bq),
        eventsOf: (type) => events.filter((event) => event.type === type) as never,
      });
    } finally {
      await bq.close();
      await close();
    }
  });
}

async function peekNumbers(bq: BabelQueue): Promise<number[]> {
  const numbers: number[] = [];
  for await (const { body } of bq.peek("orders", { max: 1_000 })) {
    numbers.push(JSON.parse(text(body)).data.n);
  }
  return numbers;
}

/** Runs a relay until `until` neither throws nor returns `false`, and then stops it gracefully. */
export async function runRelayUntil(
  relay: OutboxRelay,
  until: () => unknown,
): Promise<void> {
  const stop = new AbortController();
  const run = relay.run({ signal: stop.signal });
  try {
    await eventually(until as () => Promise<void>);
  } finally {
    stop.abort();
    await run;
  }
}
