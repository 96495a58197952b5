/**
 * Simulates a worker of Laravel's _stock_ (unmodified) Redis driver. It makes the same changes to a
 * queue's keys, but needs no PHP, and uses the fixture's clock.
 *
 * @module
 */

import { latin, latinText } from "../../fixtures/bytes.ts";
import type { Fixture } from "./fixture.ts";
import { RETRY_AFTER } from "./layouts/model.ts";
import type { Released, Taken, ThirdWorker } from "./third_worker.ts";

/** Reserves the first job and increments its `attempts`, as Laravel does. Contract: R4, R12. */
const POP = `local job = redis.call('LPOP', KEYS[1])
if not job then return false end
local counted = cjson.decode(job)
counted.attempts = counted.attempts + 1
counted = cjson.encode(counted)
redis.call('ZADD', KEYS[2], ARGV[1], counted)
redis.call('LPOP', KEYS[3])
return counted`;
const MIGRATE =
  `local due = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', ARGV[1], 'LIMIT', 0, ARGV[2])
for i, member in ipairs(due) do
redis.call('ZREM', KEYS[1], member)
redis.call('RPUSH', KEYS[2], member)
redis.call('RPUSH', KEYS[3], 1)
end`;
const RELEASE = `redis.call('ZREM', KEYS[2], ARGV[1])
redis.call('ZADD', KEYS[1], ARGV[2], ARGV[1])`;

/** Like Laravel, this worker settles a job without checking that it still has the reservation. */
export class StockWorker implements ThirdWorker {
  readonly #fixture: Fixture;
  readonly #migrationBatchSize: number;
  readonly #reserved: string[] = [];

  constructor(fixture: Fixture, migrationBatchSize: number) {
    this.#fixture = fixture;
    this.#migrationBatchSize = migrationBatchSize;
  }

  now(): number {
    return Math.floor(this.#fixture.now);
  }

  async pop(): Promise<Taken | null> {
    const { server, keys } = this.#fixture;
    const { ready, delayed, reserved, notify } = keys;
    const now = this.now();
    for (const from of [delayed!, reserved!]) {
      await server.call("EVAL", MIGRATE, 3, from, ready!, notify!, now, this.#migrationBatchSize);
    }
    const member = await server.call(
      ...["EVAL", POP, 3, ready!, reserved!, notify!, now + RETRY_AFTER],
    );
    if (!(member instanceof Uint8Array)) return null;
    this.#reserved.push(latinText(member));
    return { member: latinText(member), job: latinText(member), now };
  }

  async ack(index: number): Promise<string | null> {
    const [member] = this.#reserved.splice(index, 1);
    if (member === undefined) return null;
    await this.#fixture.server.call("ZREM", this.#fixture.keys["reserved"]!, latin(member));
    return member;
  }

  async release(index: number): Promise<Released | null> {
    const [member] = this.#reserved.splice(index, 1);
    if (member === undefined) return null;
    const { server, keys } = this.#fixture;
    const { delayed, reserved } = keys;
    const now = this.now();
    await server.call("EVAL", RELEASE, 2, delayed!, reserved!, latin(member), now);
    return { member, payload: member, now };
  }
}
