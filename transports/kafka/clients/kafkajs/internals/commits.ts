/**
 * Adds a retention time to kafkajs's offset commits. `groups/offset_retention.ts` explains why.
 *
 * @module
 */

import { LAST_COMMIT_VERSION_WITH_RETENTION } from "../../../groups/offset_retention.ts";
import type { Broker, Lookup } from "./shapes.ts";
import { supportsVersion } from "./requests.ts";

const OFFSET_COMMIT_WITH_RETENTION = { apiKey: 8, apiVersion: LAST_COMMIT_VERSION_WITH_RETENTION };

/**
 * Makes a broker's commits carry `retentionTime`. kafkajs picks the newest `OffsetCommit` version
 * that it implements, which has no such field. So pin the last one that does, if the node has it.
 */
export function commitWithRetention(broker: Broker, retentionTime: number): void {
  const { offsetCommit } = broker;
  const value: Lookup = (apiKey, definition) =>
    broker.lookupRequest(apiKey, {
      ...definition as object,
      versions: [OFFSET_COMMIT_WITH_RETENTION.apiVersion],
    });
  const pinnedBroker = Object.create(broker, { lookupRequest: { value } });
  broker.offsetCommit = (request) =>
    offsetCommit.call(
      supportsVersion(broker, OFFSET_COMMIT_WITH_RETENTION) ? pinnedBroker : broker,
      {
        ...request,
        retentionTime,
      },
    );
}
