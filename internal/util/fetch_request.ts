/**
 * The error for a fetch handler that is given a web framework's own request object.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";

/**
 * Rejects a value that was passed as a `Request`, and says what to pass instead.
 *
 * @param action Completes the phrase "Cannot …" in the error message.
 * @throws {BabelQueueError} `invalid_option`, always.
 */
export function refuseRequest(action: string): never {
  throw new BabelQueueError(
    "invalid_option",
    `Cannot ${action}: the request is not a Fetch API Request. In Hono, pass c.req.raw. ` +
      "In Express or node:http, wrap the handler in getRequestListener() from '@hono/node-server'",
  );
}
