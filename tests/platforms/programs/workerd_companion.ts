/**
 * A workerd program that calls the posted method on a new client or its `Jobs`, and responds with
 * the result. All requests share one Redis companion store over HTTP.
 *
 * @module
 */

import { Jobs } from "../../../features/jobs/mod.ts";
import { BabelQueue } from "../../../mod.ts";
import { redisHttp, redisHttpCompanion } from "../../../transports/redis/http/mod.ts";

let companion: ReturnType<typeof redisHttpCompanion> | undefined;

async function handleRequest(
  request: Request,
  env: { url: string; token: string },
): Promise<Response> {
  if (request.method !== "POST") return new Response();
  const { on, method, args } = await request.json();
  const server = { url: env.url, credentials: { token: env.token } };
  companion ??= redisHttpCompanion(server);
  const bq = new BabelQueue(redisHttp(server), { companion });
  const target = on === "jobs" ? new Jobs(bq) : bq;
  const result = Reflect.get(target, method).apply(target, args);
  return Response.json(await result.finally(() => bq.close()) ?? null);
}

const worker: { fetch: typeof handleRequest } = { fetch: handleRequest };
export default worker;
