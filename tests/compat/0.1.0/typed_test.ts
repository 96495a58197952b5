/**
 * A program that names the types of release 0.1.0. `deno check` is half of this test.
 *
 * @module
 * @level short
 */

import {
  BabelQueue,
  type BabelQueueOptions,
  type BodyVerdict,
  type Capabilities,
  type Delivery,
  EnvelopeCodec,
  memory,
  memoryPolicy,
  type MemoryTransport,
  type Outgoing,
  type PublishOutcome,
  type QueueHealth,
  readEnvelope,
  type RetryOptions,
  type SettlementPolicy,
  type SubscribeOptions,
  type Subscription,
  systemClock,
  type Transport,
  type TransportContext,
  type Verdict,
} from "@bq/core";
import { inject, type TestFunction, testTransport } from "@bq/core/testing";
import {
  artemisCounting,
  Attached,
  decide,
  type DecideOptions,
  type Decision,
  kafkaCounting,
  LARGEST_ATTEMPTS,
  NO_HEADERS,
  type Outcome,
  refuseDelays,
  type Subject,
  within,
} from "@bq/core/transport";
import { artemis, type TlsOptions } from "@bq/artemis";
import { type ConnectionOptions, delayTier, kafka, retryTier, type Tier } from "@bq/kafka";
import { type QueueOptions, rabbitmq } from "@bq/rabbitmq";
import { redis } from "@bq/redis";
import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";

const URN = "urn:babel:orders:created";
const bytes = (text: string): Uint8Array => new TextEncoder().encode(text);
const BODY = bytes(EnvelopeCodec.encode(EnvelopeCodec.make(URN, { id: 1 })));

class OwnSubscription implements Subscription {
  readonly lanes: number = 1;
  readonly #own: Own;
  readonly #intake: AbortSignal;

  constructor(own: Own, { intake }: SubscribeOptions) {
    this.#own = own;
    this.#intake = intake;
  }

  receive(max: number): Promise<readonly Delivery[]> {
    return Promise.resolve(this.#intake.aborted ? [] : this.#own.waiting.splice(0, max));
  }

  settle(_delivery: Delivery, verdict: Verdict): Promise<"settled" | "expired"> {
    this.#own.verdicts.push(verdict.kind);
    return Promise.resolve("settled");
  }

  async close(): Promise<void> {}
}

class Own implements Transport {
  readonly name: string = "own";
  readonly capabilities: Capabilities = { ...memory().capabilities, leases: false };
  readonly policy: SettlementPolicy = {
    broker: "own",
    deadLetterQueue: (queue) => `${queue}.dlq`,
    originalQueue: "meta",
    retry: "possible",
    retryDelay: { kind: "held" },
    release: "unbounded",
    poison: { deletable: true, off: "retry", optedOut: "retry" },
    exhaustedOff: "drop",
    writeFailed: { kind: "return", holdMs: 7 },
    shutdown: "return",
    missingAttempts: "dispatch",
  };
  readonly waiting: Delivery[] = [];
  readonly verdicts: string[] = [];

  open(context: TransportContext): Promise<void> {
    return Promise.resolve(context.emit({ type: "warning", code: "own_code", message: "slow" }));
  }

  publish(queue: string, messages: readonly Outgoing[]): Promise<readonly PublishOutcome[]> {
    for (const { body } of messages) {
      this.waiting.push({ queue, body, headers: NO_HEADERS, counting: {} });
    }
    return Promise.resolve(messages.map(() => ({ status: "confirmed" })));
  }

  subscribe(_queue: string, options: SubscribeOptions): Promise<Subscription> {
    return Promise.resolve(new OwnSubscription(this, options));
  }

  async close(): Promise<void> {}

  async [Symbol.asyncDispose](): Promise<void> {}
}

test("a typed client handles a message on a typed transport of the user", async () => {
  const retry: RetryOptions = { baseMs: 1, maxHoldMs: 50 };
  const options: BabelQueueOptions = { retry, deadLetterQueue: "dead", onEvent: () => {} };
  const own = new Own();
  const bq = new BabelQueue(own, options);
  let health: QueueHealth | undefined;
  bq.handle(URN, () => void (health = bq.health().queues[0]));
  await inject(own, "default", BODY);
  await bq.consume({ waitMs: 0 });
  await bq.close();
  assert.deepEqual([own.verdicts, health?.held], [["ack"], 0]);
});

test("the suite takes a harness of such a transport", () => {
  const titles: string[] = [];
  const register: TestFunction = (title) => titles.push(title);
  testTransport(register, "own", () => ({ transport: () => new Own(), queue: () => "q" }));
  assert.notEqual(titles.length, 0);
});

test("every transport has the type Transport of the root", () => {
  const inMemory: MemoryTransport = memory();
  const connection: ConnectionOptions = { clientId: "shop" };
  const declare: QueueOptions = { arguments: { "x-queue-type": "quorum" } };
  const tls: TlsOptions = { servername: "broker" };
  const transports: Transport[] = [
    inMemory,
    redis({ connection: { connectionName: "shop" } }),
    kafka({ connection }),
    rabbitmq({ declare, socket: { keepAlive: true }, delayQueues: true }),
    artemis({ url: "artemis+ssl://h", tls, username: "app", password: "x", containerId: "shop" }),
  ];
  const names = transports.map(({ name }) => name);
  assert.deepEqual(names, ["memory", "redis", "kafka", "rabbitmq", "artemis"]);
});

test("decide() of the kit answers with verdict and holdMs", () => {
  const subject: Subject = { queue: "q", body: BODY, reconciled: 0, nowMs: 1, random: 0 };
  const options: DecideOptions = {
    onUnknownUrn: "release",
    maxAttempts: 3,
    deadLetter: true,
    retry: { baseMs: 0, multiplier: 1, maxMs: 0, jitter: "none", maxHoldMs: 40 },
    unknownUrnReleaseDelayMs: 90,
  };
  const unknown: Outcome = { kind: "unknownUrn", error: new Error("no handler") };
  const decisions: Decision[] = [
    decide(unknown, subject, new Own().policy, options),
    decide(unknown, subject, memoryPolicy(), options),
    decide({ kind: "writeFailed" }, subject, new Own().policy, options),
  ];
  assert.deepEqual(decisions, [
    { verdict: { kind: "release", delayMs: 0 }, holdMs: 40, requestedMs: 90 },
    { verdict: { kind: "release", delayMs: 90 }, holdMs: 0 },
    { verdict: { kind: "return" }, holdMs: 7 },
  ]);
});

test("the small functions give their results", async () => {
  const verdicts: BodyVerdict[] = [BODY, "{}", "no"].map((body) => readEnvelope(body).verdict());
  assert.deepEqual(verdicts.map(({ verdict }) => verdict), ["ok", "no_identity", "poison"]);
  assert.deepEqual([2, 0, "x"].map(artemisCounting), [{ floor: 2 }, {}, {}]);
  assert.deepEqual(
    [bytes("2"), "-1", bytes("1".repeat(20)), bytes("1".repeat(65)), null].map(kafkaCounting),
    [{ replaces: 2 }, { replaces: 0 }, { replaces: LARGEST_ATTEMPTS }, {}, {}],
  );
  const tiers: Tier[] = [retryTier([5, 9], 0), delayTier([5, 9], 6, "orders")];
  assert.deepEqual(tiers, [{ number: 1, delayMs: 5 }, { number: 2, delayMs: 9 }]);
  const [offsets, owner] = [new Attached<object, bigint>(), {}];
  offsets.set(owner, 7n);
  assert.deepEqual([offsets.get(owner), offsets.get({ ...owner })], [7n, undefined]);
  assert.equal(await within(60_000, systemClock, undefined, () => Promise.resolve(1)), 1);
  assert.throws(
    () => refuseDelays("q", [{ body: BODY, delayMs: 5 }], { kind: "none" }, (ms) => `not ${ms} ms`),
    { message: "Cannot publish to 'q': not 5 ms" },
  );
});
