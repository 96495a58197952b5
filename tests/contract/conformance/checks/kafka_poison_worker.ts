/**
 * Runs a worker on the bodies of the conformance section `kafka_poison`, and reports what it did
 * with each. All bodies share one queue and one worker, and the result is cached for each suite.
 *
 * @module
 */

import { text } from "../../../fixtures/bytes.ts";
import { withGroupFixture } from "../../../transports/kafka/group_fixture.ts";
import { headersOf } from "../../../transports/kafka/fixture.ts";
import type { Suite } from "../suite.ts";

/** The header that links a dead letter to its case. */
const CASE_HEADER = "case";
const outcomesBySuite: WeakMap<Suite, Promise<ReadonlyMap<string, string>>> = new WeakMap();

/**
 * Consumes every body with a worker, and returns the outcomes.
 *
 * @param suite The cache key. Only the first call for a suite runs a worker.
 * @param port The broker's port.
 * @param bodies Each case's name and body.
 * @returns By case name, `handled` if the body was valid, or else `<dead-letter reason> record`.
 */
export function workerOutcomes(
  suite: Suite,
  port: number,
  bodies: readonly (readonly [name: string, body: Uint8Array])[],
): Promise<ReadonlyMap<string, string>> {
  let outcomes = outcomesBySuite.get(suite);
  if (outcomes === undefined) {
    outcomes = consumeAll(port, bodies);
    outcomesBySuite.set(suite, outcomes);
  }
  return outcomes;
}

async function consumeAll(
  port: number,
  bodies: readonly (readonly [name: string, body: Uint8Array])[],
): Promise<ReadonlyMap<string, string>> {
  const outcomes = new Map<string, string>();
  await withGroupFixture({ port }, {}, async (group) => {
    const queue = await group.newQueue();
    await group.fixture.write(
      queue,
      bodies.map(([name, value]) => ({ value, key: name, headers: { [CASE_HEADER]: name } })),
    );
    // There is no handler, so a valid body is dead-lettered as `unknown_urn`.
    const { bq } = group.client(queue, { deadLetter: true, maxAttempts: 1 });
    await bq.consume({ maxMessages: bodies.length, waitMs: 20_000 });
    await bq.close();
    for (const record of await group.fixture.read(`${queue}.dlq`)) {
      const { reason } = JSON.parse(text(record.value!)).dead_letter;
      const name = new Map(headersOf(record)).get(CASE_HEADER) ?? "";
      outcomes.set(name, reason === "unknown_urn" ? "handled" : `${reason} record`);
    }
  });
  return outcomes;
}
