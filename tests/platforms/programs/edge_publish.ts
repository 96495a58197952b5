/**
 * A workerd program that publishes the requested messages with an edge transport and answers with
 * the results.
 *
 * @module
 */

import { BabelQueue } from "@bq/core";
import type { Transport } from "@bq/core/transport";
import { sqsFetch } from "@bq/sqs/fetch";
import { bytes } from "../../fixtures/bytes.ts";

/** The body of a request. */
export interface EdgeOrder {
  readonly transport: "sqs";
  /** The transport's options. */
  readonly options: object;
  readonly queue: string;
  readonly timeoutMs?: number;
  readonly messages: readonly {
    readonly body: string;
    readonly headers?: Readonly<Record<string, string>>;
    readonly key?: string;
    readonly delayMs?: number;
  }[];
}

/** The error of a publish, or `null` if the broker confirmed it. */
export type EdgeResult = { readonly code: string; readonly message: string } | null;

const TRANSPORT_FACTORIES: {
  readonly [K in EdgeOrder["transport"]]: (options: never) => Transport;
} = {
  sqs: sqsFetch,
};

const program: { fetch(request: Request): Promise<Response> } = {
  async fetch(request) {
    if (request.method !== "POST") return new Response("ready");
    const { transport, options, queue, timeoutMs = 30_000, messages }: EdgeOrder = await request
      .json();
    const bq = new BabelQueue(TRANSPORT_FACTORIES[transport](options as never), { onEvent() {} });
    const results = await Promise.all(
      messages.map(async ({ body, ...rest }): Promise<EdgeResult> => {
        try {
          await bq.publishRaw(queue, bytes(body), { ...rest, timeoutMs });
          return null;
        } catch (error) {
          const { code, message } = error as { code: string; message: string };
          return { code, message };
        }
      }),
    );
    await bq.close();
    return Response.json(results);
  },
};

export default program;
