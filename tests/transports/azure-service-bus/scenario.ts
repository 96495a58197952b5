/**
 * Adapts the _peer_, the simulated Service Bus in `peer/`, to the shared chaos tests
 * (`tests/fixtures/chaos/`), which kill processes and cut connections.
 *
 * @module
 */

import { brokerOfFile } from "../../fixtures/brokers/lifetime.ts";
import { BrokerScenario, playScenario } from "../../fixtures/chaos/broker_scenario.ts";
import type { ChaosFixture } from "../../fixtures/chaos/fixture.ts";
import { Fixture } from "./fixture.ts";
import { absentPeer, connectionString, startPeer } from "./peer/mod.ts";

/** One test's queue. Workers may connect through a proxy, but counts are read directly. */
class Scenario extends BrokerScenario {
  override readonly queue: string;
  readonly #fixture: Fixture;
  readonly #port: number;

  constructor(fixture: Fixture, port: number) {
    super();
    this.queue = fixture.queue;
    this.#fixture = fixture;
    this.#port = port;
  }

  override get url(): string {
    return connectionString(this.#port);
  }

  override async size(): Promise<number> {
    return (await this.#fixture.call("state", this.queue)).size;
  }

  override deadRecords(): Promise<readonly string[]> {
    return this.#fixture.bodies(this.#fixture.dead);
  }
}

/** Starts a peer for the test file, and runs each scenario on a new queue. */
export function serviceBusFixture(): ChaosFixture {
  const ignore = absentPeer();
  const broker = brokerOfFile(ignore, () => startPeer());
  return {
    name: "service bus",
    ignore,
    broker,
    async play(act, { through = broker().port, longLeases = false } = {}) {
      const settings = { lockMs: longLeases ? 300_000 : 2_000, maxDeliveryCount: 2_000 };
      await playScenario(
        new Scenario(await new Fixture(broker().url, settings).create(), through),
        act,
      );
    },
  };
}
