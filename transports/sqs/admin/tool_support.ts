/**
 * Reports which SQS host and AWS account a transport uses, for tools such as the `bq` command. Both
 * may be missing from the options, because the AWS SDK can take them from its environment. `locate`
 * then derives them from a queue's URL.
 *
 * @module
 */

import type { ToolSupport } from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import type { ResolvedOptions } from "../options.ts";

/** Creates the transport's `forTools`. `getConnection` throws unless the transport is open. */
export function createToolSupport(
  { region, endpoint, prefix }: ResolvedOptions,
  getConnection: () => BrokerConnection,
): ToolSupport {
  /** The start of every queue URL, up to and including the account. */
  let urlPrefix = prefix;
  return {
    location() {
      const url = endpoint ?? urlPrefix ?? "";
      // An AWS account id has 12 digits.
      const account = /\/(\d{12})$/.exec(urlPrefix ?? "")?.[1];
      return {
        host: URL.canParse(url) ? new URL(url).host : null,
        settings: { ...(region && { region }), ...(account && { account }) },
      };
    },
    async locate(queue) {
      urlPrefix ??= (await getConnection().urlOf(queue)).replace(/\/[^/]*$/, "");
    },
  };
}
