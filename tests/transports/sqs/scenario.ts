/**
 * Adapts an SQS queue to the chaos scenarios in `tests/fixtures/chaos/`.
 *
 * @module
 */

import { ACCOUNT, type RunningBroker } from "../../fixtures/brokers/mod.ts";
import { BrokerScenario, playScenario } from "../../fixtures/chaos/broker_scenario.ts";
import type { ChaosFixture, ScenarioSetup } from "../../fixtures/chaos/fixture.ts";
import { freshQueue } from "./harness.ts";
import { Peer } from "./peer.ts";

class SqsScenario extends BrokerScenario {
  override readonly queue: string = freshQueue();
  override readonly url: string;
  readonly peer: Peer;

  constructor({ url, port }: RunningBroker, { through = port, longLeases }: ScenarioSetup = {}) {
    super();
    const endpoint = `http://127.0.0.1:${through}`;
    this.url = `sqs://us-east-1?endpoint=${endpoint}&prefix=${endpoint}/${ACCOUNT}` +
      `&visibility_timeout=${longLeases ? 600 : 3}`;
    this.peer = new Peer(url);
  }

  override async size(): Promise<number> {
    return (await this.peer.count(this.queue)).reduce((sum, part) => sum + part);
  }

  override deadRecords(): Promise<readonly string[]> {
    return this.peer.bodies(`${this.queue}-dlq`);
  }
}

/** Creates the chaos fixture for an SQS server. */
export function sqsFixture(ignore: boolean, broker: () => RunningBroker): ChaosFixture {
  return {
    name: "SQS",
    ignore,
    broker,
    async play(act, setup) {
      const scenario = new SqsScenario(broker(), setup);
      await scenario.peer.create(scenario.queue);
      await playScenario(scenario, act);
    },
  };
}
