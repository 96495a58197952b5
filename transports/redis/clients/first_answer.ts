/**
 * Sends the same request to several Sentinels or cluster nodes at staggered times, so that a dead
 * or unresponsive server delays the answer only briefly.
 *
 * @module
 */

import { asError, type Clock, sleep, tlsFailure } from "@bq/core/transport";
import { isLoginRefused } from "../errors.ts";

/** How long to wait for one server before also querying the next. */
const STAGGER_MS = 500;

/**
 * Queries the servers in order, and returns the first successful answer. The next request starts
 * when the previous one fails or is slow. Earlier requests stay in the race.
 *
 * @param signal Once it aborts, no more servers are queried.
 * @throws If every request fails: a login or TLS error if there is one, or else the first error.
 */
export async function firstAnswer<Server, Answer>(
  servers: readonly Server[],
  query: (server: Server) => Promise<Answer>,
  clock: Clock,
  signal: AbortSignal,
): Promise<Answer> {
  const requests: Promise<Answer>[] = [];
  for (const server of servers) {
    signal.throwIfAborted();
    const request = query(server);
    requests.push(request);
    let hasAnswer = false;
    const anySuccess = Promise.any(requests).then(() => hasAnswer = true);
    // Wake early if any request succeeds, or if the latest one fails.
    await sleep(clock, STAGGER_MS, Promise.race([anySuccess, request.then(() => anySuccess)]));
    if (hasAnswer) break;
  }
  return await Promise.any(requests).catch(({ errors }: AggregateError) => {
    throw errors.find(suggestsWrongSetting) ?? errors[0];
  });
}

function suggestsWrongSetting(error: unknown): boolean {
  return isLoginRefused(error) || tlsFailure(asError(error)) !== undefined;
}
