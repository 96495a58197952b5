/**
 * Adds a retention time to kafkajs's offset commits. `groups/offset_retention.ts` explains why.
 *
 * @module
 */

import { LAST_COMMIT_VERSION_WITH_RETENTION } from "../../../groups/offset_retention.ts";
import type { Broker, Lookup } from "./shapes.ts";
import { speaks } from "./requests.ts";

const COMMIT_WITH_RETENTION = { apiKey: 8, apiVersion: LAST_COMMIT_VERSION_WITH_RETENTION };

/**
 * kafkajs picks the newest version of `OffsetCommit` that it implements, which has no retention
 * time. So offer it only the last version that has the field, if the node supports that version.
 */
export function commitWithRetention(broker: Broker, retentionTime: number): void {
  const { offsetCommit } = broker;
  const value: Lookup = (apiKey, definition) =>
    broker.lookupRequest(apiKey, {
      ...definition as object,
      versions: [COMMIT_WITH_RETENTION.apiVersion],
    });
  const pinnedBroker = Object.create(broker, { lookupRequest: { value } });
  broker.offsetCommit = (request) =>
    offsetCommit.call(speaks(broker, COMMIT_WITH_RETENTION) ? pinnedBroker : broker, {
      ...request,
      retentionTime,
    });
}
