/**
 * A fixture for one Redis queue: a transport whose clock the test sets, and direct access to the
 * queue's keys.
 *
 * @module
 */

import type { Delivery, Subscription, Transport } from "@bq/core/transport";
import { systemClock } from "@bq/core/codec";
import { redis, type RedisOptions, type RedisTransport } from "@bq/redis";
import { QueueFixture } from "../../fixtures/queue_fixture.ts";
import { bytes, latin, latinText } from "../../fixtures/bytes.ts";
import { legacyKeys, legacyLayout } from "../../../transports/redis/layouts/legacy.ts";
import { zsetKeys, zsetLayout } from "../../../transports/redis/layouts/zset.ts";
import { RespClient } from "../../fixtures/brokers/mod.ts";

/** Returns random bytes, for the context that `Transport.open` takes. */
export function randomBytes(length: number): Uint8Array {
  return crypto.getRandomValues(new Uint8Array(length));
}

/** A member of a sorted set. */
export interface Scored {
  readonly member: string;
  readonly score: number;
}

/** The contents of a queue's keys. Bodies are Latin-1 text, so that no byte is lost. */
export interface KeyState {
  readonly ready?: readonly string[];
  readonly processing?: readonly string[];
  readonly delayed?: readonly Scored[];
  readonly reserved?: readonly Scored[];
  readonly deadlines?: readonly Scored[];
  /** The number of wake-up tokens. */
  readonly notify?: number;
}

/** Options of a fixture. */
export interface FixtureOptions extends RedisOptions {
  readonly layout: "legacy" | "zset";
  /** Supplies the random bytes of reservation tokens. */
  readonly bytes?: (length: number) => Uint8Array;
  /** Name of the queue; a fresh one by default. */
  readonly queue?: string;
}

/** One queue, with direct access to its keys. */
export class Fixture extends QueueFixture {
  /** A direct connection to Redis, separate from the transport's. */
  readonly server: RespClient;
  readonly transport: RedisTransport;
  readonly options: FixtureOptions;
  /** The clock's Unix time in seconds. It changes only when a test sets it. */
  now = 1_760_000_000;
  /** Milliseconds that the clock adds to its elapsed time. */
  skippedMs = 0;
  #subscription: Subscription | undefined;

  private constructor(server: RespClient, client: RespClient, options: FixtureOptions) {
    const { bytes: _, queue, ...rest } = options;
    super(queue);
    this.server = server;
    this.options = options;
    this.transport = redis({
      ...rest,
      client: { call: (args) => client.call(...args) as never },
    });
    this.onClose(async () => {
      const { keys, deadLetterKey } = this;
      await server.call("DEL", ...Object.values(keys), deadLetterKey, `${deadLetterKey}:notify`);
      await client.close();
      await server.close();
    });
  }

  /** Creates a fixture on the server at `port`, and opens its transport. */
  static async open(port: number, options: FixtureOptions): Promise<Fixture> {
    const server = await RespClient.connect(port);
    const client = await RespClient.connect(port);
    let fixture: Fixture;
    try {
      fixture = new Fixture(server, client, options);
    } catch (error) {
      // The transport has refused an option.
      await client.close();
      await server.close();
      throw error;
    }
    await fixture.opened(fixture.transport, {
      clock: fixture.clock,
      random: () => 0,
      bytes: options.bytes ?? randomBytes,
    });
    return fixture;
  }

  /** The clock that the transport sees. */
  get clock(): Parameters<Transport["open"]>[0]["clock"] {
    return {
      ...systemClock,
      now: () => this.now * 1_000,
      elapsed: () => systemClock.elapsed() + this.skippedMs,
    };
  }

  /** The queue's Redis keys by role, such as `ready`. The roles depend on the layout. */
  get keys(): Readonly<Record<string, string>> {
    return this.options.layout === "zset"
      ? { ...zsetKeys(this.queue, this.options.prefix) }
      : { ...legacyKeys(this.queue, this.options.processingSuffix) };
  }

  /** The dead-letter list's key. */
  get deadLetterKey(): string {
    const name = this.dead;
    return this.options.layout === "zset" ? zsetKeys(name, this.options.prefix).ready : name;
  }

  /** Returns the queue's subscription, which is created on first use. */
  async subscription(): Promise<Subscription> {
    return this.#subscription ??= await this.subscribe(this.transport);
  }

  /** Reserves ready messages without waiting. */
  async reserve(max = 1): Promise<readonly Delivery[]> {
    return await (await this.subscription()).receive(max, 0);
  }

  /** Reserves one message, and throws if none is ready. */
  async reserveOne(): Promise<Delivery> {
    const [delivery] = await this.reserve();
    if (delivery === undefined) throw new Error(`Cannot reserve from '${this.queue}': it is empty`);
    return delivery;
  }

  /** Moves all due and expired messages to the ready list, without reserving any. */
  async migrate(): Promise<void> {
    const { signal } = new AbortController();
    const options = { prefetch: 1, receiving: signal, lost: () => {}, snapshot: true };
    await (await this.transport.subscribe(this.queue, options)).close();
  }

  /** Like `migrate`, but runs the script exactly once, so it moves only one batch. */
  async migrateOnce(): Promise<void> {
    const { migrationBatchSize = -1, layout, prefix = "queues:", retryAfterMs = 90_000 } = this
      .options;
    const { processingSuffix = ":processing" } = this.options;
    const retryAfter = retryAfterMs === null ? null : Math.ceil(retryAfterMs / 1_000);
    const common = { retryAfter, migrationBatchSize };
    const { script, keys, args } =
      (layout === "zset"
        ? zsetLayout({ ...common, prefix, reserve: "splice" })
        : legacyLayout({ ...common, processingSuffix, bytes: randomBytes }))
        .queue(this.queue).settleAndReserve(0, [], this.now * 1_000);
    await this.server.call("EVAL", script.source, keys.length, ...keys, ...args);
  }

  /** Replaces the contents of the queue's keys. Keys that `state` omits are deleted. */
  async writeKeys(state: KeyState): Promise<void> {
    const { server, keys } = this;
    await server.call("DEL", ...Object.values(keys));
    for (const role of ["ready", "processing"] as const) {
      for (const member of state[role] ?? []) {
        await server.call("RPUSH", keys[role]!, latin(member));
      }
    }
    for (const role of ["delayed", "reserved", "deadlines"] as const) {
      for (const { member, score } of state[role] ?? []) {
        await server.call("ZADD", keys[role]!, scoreText(score), latin(member));
      }
    }
    for (let n = 0; n < (state.notify ?? 0); n++) await server.call("RPUSH", keys["notify"]!, "1");
  }

  /** Reads the queue's keys. A key that the layout does not have reads as empty. */
  async readKeys(): Promise<Required<KeyState>> {
    const { keys } = this;
    return {
      ready: await this.list(keys["ready"]),
      processing: await this.list(keys["processing"]),
      delayed: await this.#readSortedSet(keys["delayed"]),
      reserved: await this.#readSortedSet(keys["reserved"]),
      deadlines: await this.#readSortedSet(keys["deadlines"]),
      notify: keys["notify"] === undefined
        ? 0
        : await this.server.call("LLEN", keys["notify"]) as number,
    };
  }

  /** Reads a list as Latin-1 text. */
  async list(key: string | undefined): Promise<string[]> {
    if (key === undefined) return [];
    return (await this.server.call("LRANGE", key, 0, -1) as Uint8Array[]).map(latinText);
  }

  /** The records on the dead-letter list. */
  deadLetters(): Promise<string[]> {
    return this.list(this.deadLetterKey);
  }

  async #readSortedSet(key: string | undefined): Promise<Scored[]> {
    if (key === undefined) return [];
    const answer = await this.server.call("ZRANGE", key, 0, -1, "WITHSCORES") as Uint8Array[];
    return Array.from({ length: answer.length / 2 }, (_, index) => ({
      member: latinText(answer[2 * index]!),
      score: scoreOf(latinText(answer[2 * index + 1]!)),
    }));
  }
}

/** Returns a string's UTF-8 bytes as Latin-1 text, the form in which the fixture reports bodies. */
export function utf8(value: string): string {
  return latinText(bytes(value));
}

function scoreText(score: number): string {
  return score === Infinity ? "+inf" : String(score);
}

function scoreOf(value: string): number {
  return value === "inf" ? Infinity : Number(value);
}
