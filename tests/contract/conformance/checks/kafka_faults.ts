/**
 * Runs a worker on all bodies of the section `kafka_poison`: on one queue, once for each suite.
 *
 * @module
 */

import { text } from "../../../fixtures/bytes.ts";
import { withGroupFixture } from "../../../transports/kafka/group_fixture.ts";
import { headersOf } from "../../../transports/kafka/fixture.ts";
import type { Suite } from "../suite.ts";

const CASE = "case";
const faults: WeakMap<Suite, Promise<ReadonlyMap<string, string>>> = new WeakMap();

/**
 * Lets a worker take every body.
 *
 * @param suite The suite, for which it is done once.
 * @param port The broker.
 * @param bodies Names and bodies.
 * @returns Name to `handled` or `<reason> record`.
 */
export function faultsOf(
  suite: Suite,
  port: number,
  bodies: readonly (readonly [string, Uint8Array])[],
): Promise<ReadonlyMap<string, string>> {
  let known = faults.get(suite);
  if (known === undefined) faults.set(suite, known = workOn(port, bodies));
  return known;
}

async function workOn(
  port: number,
  bodies: readonly (readonly [string, Uint8Array])[],
): Promise<ReadonlyMap<string, string>> {
  const seenFaults = new Map<string, string>();
  await withGroupFixture({ port }, {}, async (group) => {
    const queue = await group.newQueue();
    await group.fixture.write(
      queue,
      bodies.map(([name, value]) => ({ value, key: name, headers: { [CASE]: name } })),
    );
    // There is no handler, so a valid body leaves an `unknown_urn` record.
    const { bq } = group.client(queue, { deadLetter: true, maxAttempts: 1 });
    await bq.consume({ maxMessages: bodies.length, waitMs: 20_000 });
    await bq.close();
    for (const record of await group.fixture.read(`${queue}.dlq`)) {
      const { reason } = JSON.parse(text(record.value!)).dead_letter;
      const name = new Map(headersOf(record)).get(CASE) ?? "";
      seenFaults.set(name, reason === "unknown_urn" ? "handled" : `${reason} record`);
    }
  });
  return seenFaults;
}
