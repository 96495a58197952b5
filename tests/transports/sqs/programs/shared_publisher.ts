/**
 * A workerd program whose requests share one publisher. Each request responds immediately, and
 * leaves its publish to `waitUntil`.
 *
 * @module
 */

import { BabelPublisher } from "@bq/core/edge";
import { sqsFetch } from "@bq/sqs/fetch";

interface RequestContext {
  waitUntil(work: Promise<unknown>): void;
}

let publisher: BabelPublisher | undefined;

export default {
  fetch(request: Request, { ENDPOINT }: { ENDPOINT: string }, context: RequestContext): Response {
    if (request.method !== "POST") return new Response(null, { status: 405 });
    publisher ??= new BabelPublisher(
      sqsFetch({
        url: "sqs://us-east-1",
        endpoint: ENDPOINT,
        prefix: `${ENDPOINT}/000000000000`,
        credentials: { accessKeyId: "test", secretAccessKey: "test" },
      }),
      { queue: "clicks" },
    );
    context.waitUntil(publisher.publish("urn:babel:pages:seen", {}));
    return new Response(null, { status: 202 });
  },
};
