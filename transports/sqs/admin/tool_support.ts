/**
 * What a tool must know of SQS: the host and the account. The SDK may take both from its environment.
 *
 * @module
 */

import type { ToolSupport } from "@bq/core/transport";
import type { BrokerConnection } from "../connection.ts";
import type { ResolvedOptions } from "../options.ts";

/** Makes the answers for tools. `connection` returns that of the open transport. */
export function toolSupport(
  { region, endpoint, prefix }: ResolvedOptions,
  connection: () => BrokerConnection,
): ToolSupport {
  /** The URL of the queues, up to the account. */
  let base = prefix;
  return {
    location() {
      const url = endpoint ?? base ?? "";
      const account = /\/(\d{12})$/.exec(base ?? "")?.[1];
      return {
        host: URL.canParse(url) ? new URL(url).host : null,
        settings: { ...(region && { region }), ...(account && { account }) },
      };
    },
    async locate(queue) {
      base ??= (await connection().urlOf(queue)).replace(/\/[^/]*$/, "");
    },
  };
}
