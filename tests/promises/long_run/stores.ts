/**
 * Looks into the long run's Redis and PostgreSQL without the library. It counts what they hold,
 * takes the dead letters, and searches their files for clear text.
 * `docs/contributing/companion.md` describes the keys.
 *
 * @module
 */

import type pg from "pg";
import { RespClient } from "../../fixtures/brokers/resp.ts";
import { shell } from "../../fixtures/brokers/shell.ts";
import { text } from "../../fixtures/bytes.ts";
import type { Documents } from "./documents.ts";
import { QUEUES } from "./service.ts";

const COMPANION = "{bq:companion}:";
const RECORD_PREFIX = "jobs redis: ";
/** Matches the keys that list a queue's delayed messages or its fair backlog. */
const MESSAGE_TIMERS = /:due:(line )?redis:/;
const SIZE_COMMANDS: Readonly<Record<string, string>> = {
  hash: "HLEN",
  list: "LLEN",
  set: "SCARD",
  zset: "ZCARD",
};

export interface Sample {
  readonly atMs: number;
  readonly keys: number;
  /** The elements of all keys, except `weekRecords` and the per-minute counts, which last a day. */
  readonly elements: number;
  readonly outboxRows: number;
  /** The records of cancelled, erased and failed documents and their pages, which last a week. */
  readonly weekRecords: number;
  /** The messages in the queues, the companion and the outbox. */
  readonly messages: number;
  /** The number of elements in each key. */
  readonly sizes: Readonly<Record<string, number>>;
}

export class Stores {
  readonly #redisPort: number;
  readonly #pool: pg.Pool;
  readonly #documents: Documents;

  constructor(redisPort: number, pool: pg.Pool, documents: Documents) {
    this.#redisPort = redisPort;
    this.#pool = pool;
    this.#documents = documents;
  }

  /** Takes the dead letters, as an operator would, and counts what remains. */
  async sample(): Promise<Sample> {
    const { rows: [outbox] } = await this.#pool.query(
      `SELECT count(*)::int AS total, (count(*) FILTER (WHERE status <> 'published'))::int AS unsent
       FROM babelqueue_outbox`,
    );
    return await this.#withRedis(async (redis) => {
      await this.#takeDeadLetters(redis);
      const sizes = await sizesOf(redis);
      const timers = await timersOf(redis);
      const records = [...timers].filter(([id]) => id.startsWith(RECORD_PREFIX));
      const weekRecords = records.filter(([id, data]) => this.#isKeptForAWeek(id, data)).length;
      const total = (isCounted: (key: string) => boolean): number =>
        Object.entries(sizes).reduce((sum, [key, size]) => sum + (isCounted(key) ? size : 0), 0);
      return {
        atMs: Date.now(),
        keys: Object.keys(sizes).length,
        // A record is an element of the hash `timers`, and of the sorted set of due times.
        elements: total((key) => !key.startsWith(`${COMPANION}minutes:`)) - 2 * weekRecords,
        outboxRows: outbox.total,
        weekRecords,
        messages: outbox.unsent +
          total((key) => !key.startsWith(COMPANION) || MESSAGE_TIMERS.test(key)),
        sizes,
      };
    });
  }

  /**
   * Searches Redis's append-only file and PostgreSQL's write-ahead log, which also show values that
   * were stored only briefly. Returns the files that contain `phrase`.
   */
  async logsWith(phrase: string): Promise<{ redis: string[]; postgres: string[] }> {
    const { redis, postgres } = await this.#folders();
    const search = async (folder: string): Promise<string[]> =>
      (await shell('grep -rlaF "$1" "$2"', phrase, folder)).stdout.split("\n").filter(Boolean);
    return { redis: await search(redis), postgres: await search(`${postgres}/pg_wal`) };
  }

  /** Starts to rewrite the append-only file, so that searches and restarts stay quick. */
  async compactRedisLog(): Promise<void> {
    await this.#withRedis((redis) => redis.call("BGREWRITEAOF"));
  }

  /** Copies both servers' files into an existing folder. */
  async copyTo(folder: string): Promise<void> {
    const { redis, postgres } = await this.#folders();
    await shell('cp -R "$1" "$3/redis"; cp -R "$2" "$3/postgres"', redis, postgres, folder);
  }

  async #folders(): Promise<{ redis: string; postgres: string }> {
    const [, redis] = await this.#withRedis((client) => client.list("CONFIG", "GET", "dir"));
    const { rows } = await this.#pool.query("SHOW data_directory");
    return { redis: redis!, postgres: rows[0].data_directory };
  }

  async #takeDeadLetters(redis: RespClient): Promise<void> {
    for (const key of QUEUES.map((queue) => `${queue}.dlq`)) {
      for (const body of await redis.list("LRANGE", key, 0, -1)) {
        this.#documents.deadLetterIds.add(JSON.parse(body).meta.id);
        await redis.call("LREM", key, 1, body);
      }
    }
  }

  #isKeptForAWeek(id: string, record: string): boolean {
    const { parentId = id } = JSON.parse(record.slice(record.indexOf("\n") + 1));
    const outcome = this.#documents.outcomes.get(Number(/document-(\d+)$/.exec(parentId)?.[1]));
    return outcome === "cancelled" || outcome === "erased" || outcome === "dead-lettered";
  }

  /** Each use has its own connection, because the server keeps being killed. */
  async #withRedis<T>(work: (redis: RespClient) => Promise<T>): Promise<T> {
    const redis = await RespClient.connect(this.#redisPort);
    return await work(redis).finally(() => redis.close());
  }
}

async function sizesOf(redis: RespClient): Promise<Record<string, number>> {
  const sizes: Record<string, number> = {};
  for (const key of await redis.list("KEYS", "*")) {
    const command = SIZE_COMMANDS[await redis.text("TYPE", key)];
    sizes[key] = command ? Number(await redis.call(command, key)) : 1;
  }
  return sizes;
}

/** Returns the companion's timers by id. Job records and the state of shared caps are timers too. */
async function timersOf(redis: RespClient): Promise<Map<string, string>> {
  const timers = new Map<string, string>();
  let cursor = "0";
  do {
    const page = await redis.call("HSCAN", `${COMPANION}timers`, cursor, "COUNT", 200);
    const [next, fields] = page as [Uint8Array, Uint8Array[]];
    for (let index = 0; index < fields.length; index += 2) {
      timers.set(text(fields[index]!), text(fields[index + 1]!));
    }
    cursor = text(next);
  } while (cursor !== "0");
  return timers;
}
