/**
 * Tests poison messages on both Redis layouts (`transports/redis/layouts/` and `policy.ts`). Each
 * must become one dead letter (_record_) with its exact bytes, and must not block the next message.
 * A _member_ is a message as it is stored in a list or sorted set.
 *
 * Contract: R34–R39, R50–R52, R78.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { BabelQueue } from "@bq/core";
import { recorder } from "@bq/core/testing";
import { redis, type RedisOptions } from "@bq/redis";
import { latin, text } from "../../../fixtures/bytes.ts";
import { absentRedis, brokerOfFile, startRedis } from "../../../fixtures/brokers/mod.ts";
import { SAMPLE_BODY, SAMPLE_URN } from "../../../contract/vectors.ts";
import { test } from "../../../fixtures/harness.ts";
import { Fixture, type KeyState, utf8 } from "../fixture.ts";

const ignore = await absentRedis();
const broker = brokerOfFile(ignore, () => startRedis());

/** A member written by an unrelated program. It has `attempts`, but no `job`. */
const FOREIGN_MEMBER = '{"id":"2XB7","attempts":81441}';

const memberWithAttempts = (attempts: string): string => `{"id":"2XB7","attempts":${attempts}}`;

/**
 * More members without a job, as Latin-1 text. They are all distinct, because a sorted set merges
 * equal members.
 */
const POISON_MEMBERS: readonly string[] = [
  // Values of `attempts` at the limits of the script's digit replacement, doubles and integers.
  ...["0", "8", "9", "99999999999999", "999999999999999", "1000000000000000", "9007199254740993"],
  ...["123456789012345678901234567890", "1e15", "1.5", "1.0", "-1", "-0", '"81441"', "1e400"],
  ...["null", "{}", "[81441]"],
].map(memberWithAttempts).concat([
  '{"attempts":81441,"id":"2XB7"}',
  ' {"id":"2XB7","attempts":81441}\n',
  '{"id":"2XB7"}',
  '{"job":null,"attempts":81441}',
  '{"job":" ","urn":"","attempts":81441}',
  '{"n":-1e400,"attempts":1}',
  '{"dead_letter":{},"attempts":81441}',
  "{}",
  "[]",
  "81441",
  "null",
  '"2XB7"',
  "",
  "\xff\x00\xfe",
  '{"id":"\xff","attempts":81441}',
  utf8('\ufeff{"id":"2XB7","attempts":81441}'),
]);

/** The reservation token that precedes a message in the legacy layout's set of deadlines. */
const TOKEN = "0123456789abcdef0123456789abcdef:";
/** Gives the members ascending scores that are long past. */
const asOverdue = (members: readonly string[]): { member: string; score: number }[] =>
  members.map((member, index) => ({ member, score: index + 1 }));

/** Where the members are stored when the worker starts. */
interface StorageLocation {
  readonly layout: "legacy" | "zset";
  readonly toKeyState: (members: readonly string[]) => KeyState;
  /** A member that cannot be delivered from this location. */
  readonly undeliverable?: string;
}

const LOCATIONS: Readonly<Record<string, StorageLocation>> = {
  "zset, ready": { layout: "zset", toKeyState: (ready) => ({ ready }) },
  "zset, due in :delayed": {
    layout: "zset",
    toKeyState: (members) => ({ delayed: asOverdue(members) }),
  },
  "zset, expired in :reserved": {
    layout: "zset",
    toKeyState: (members) => ({ reserved: asOverdue(members) }),
  },
  "legacy, ready": { layout: "legacy", toKeyState: (ready) => ({ ready }) },
  "legacy, expired in :processing": {
    layout: "legacy",
    toKeyState: (processing) => ({
      processing,
      deadlines: asOverdue(processing.map((member) => TOKEN + member)),
    }),
    // Every SDK treats a deadline with nothing after its token as malformed. Contract: R68.
    undeliverable: "",
  },
};

/** The body that a record holds, as Latin-1 text. Contract: C112–C119. */
function bodyInRecord(record: string): string {
  const { raw, raw_encoding } = JSON.parse(text(latin(record)));
  if (raw_encoding === "base64") return atob(raw);
  if (raw !== undefined) return utf8(raw);
  const object = record.slice(0, record.lastIndexOf('"dead_letter":{"reason":"poison"'));
  return `${object.replace(/,$/, "")}}`;
}

/** A record omits the whitespace around a JSON object. Contract: C116. */
const trimAroundObject = (body: string): string => body.replace(/^\s+(?=\{)|(?<=\})\s+$/g, "");

/** Consumes `members` and then a valid message, and asserts that only the latter is handled. */
async function assertDeadLettersEach(
  { layout, toKeyState }: StorageLocation,
  members: readonly string[],
  options: RedisOptions,
): Promise<void> {
  const fixture = await Fixture.open(broker().port, { layout, ...options });
  const seen = recorder();
  const bq = new BabelQueue(
    redis({ url: broker().url, layout, ...options }),
    { queue: fixture.queue, onEvent: seen },
  );
  try {
    let handled = 0;
    bq.handle(SAMPLE_URN, () => void handled++);
    await fixture.writeKeys(toKeyState([...members, SAMPLE_BODY]));
    await bq.consume({ waitMs: 0 });

    assert.equal(handled, 1, `the valid message was handled ${handled} times`);
    const records = await fixture.deadLetters();
    assert.deepEqual(records.map(bodyInRecord).sort(), members.map(trimAroundObject).sort());
    for (const record of records) {
      const { dead_letter } = JSON.parse(text(latin(record)));
      assert.equal(dead_letter.original_queue, fixture.queue, `wrong original_queue in ${record}`);
      // The layout has no count outside the body, and the count in a poison body is ignored.
      assert.equal(dead_letter.attempts, 0, `wrong dead_letter.attempts in ${record}`);
    }
    assert.equal(seen.of("poison").length, members.length);
    const { notify: _, ...remaining } = await fixture.readKeys();
    assert.deepEqual(Object.values(remaining).flat(), []);
  } finally {
    await bq.close();
    await fixture.close();
  }
}

for (const [name, location] of Object.entries(LOCATIONS)) {
  const optionSets: readonly RedisOptions[] = location.layout === "legacy"
    ? [{}]
    : [{ reserve: "splice" }, { reserve: "cjson" }];
  for (const options of optionSets) {
    const where = [name, ...Object.values(options)].join(", ");
    test(
      `a message without a job is dead-lettered, and the next one is handled: ${where}`,
      async () => {
        await assertDeadLettersEach(location, [FOREIGN_MEMBER], options);
      },
      { ignore },
    );

    test(
      `each of many poison messages is dead-lettered once, with its bytes: ${where}`,
      async () => {
        await assertDeadLettersEach(
          location,
          POISON_MEMBERS.filter((member) => member !== location.undeliverable),
          options,
        );
      },
      { ignore },
    );
  }
}
