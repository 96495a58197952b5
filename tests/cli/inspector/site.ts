/**
 * An inspector on the memory transport, and a visitor without a browser.
 *
 * @module
 */

import { BabelQueue, type BabelQueueOptions, memory } from "@bq/core";
import { inspector, type InspectorOptions } from "@bq/cli/inspector";
import type { Transport } from "@bq/core/transport";
import assert from "node:assert/strict";
import { eventually, test as plainTest, type TestOptions } from "../../fixtures/harness.ts";

export const URN = "urn:shop:orders:placed";
export const DEAD_LETTER_QUEUE = "/messages?queue=orders&dead=true";

const clients: BabelQueue[] = [];

/** A test that closes the clients of its visits. */
export function test(name: string, run: () => void | Promise<void>, options?: TestOptions): void {
  plainTest(name, async () => {
    try {
      await run();
    } finally {
      await Promise.all(clients.splice(0).map((bq) => bq.close()));
    }
  }, options);
}

/** An answer, read. */
export interface Answer {
  readonly status: number;
  readonly headers: Headers;
  readonly text: string;
  /** The address after redirects. */
  readonly path: string;
}

/** A client whose handler always fails, and its inspector. */
export class Visit {
  readonly bq: BabelQueue;
  readonly handler: (request: Request) => Promise<Response>;

  constructor(
    options: Partial<InspectorOptions> = {},
    transport: Transport = memory(),
    client: BabelQueueOptions = {},
  ) {
    const settings = { queue: "orders", maxAttempts: 1, deadLetter: true, onEvent(): void {} };
    this.bq = new BabelQueue(transport, { ...settings, ...client });
    clients.push(this.bq);
    this.bq.handle(URN, (order) => {
      throw new Error(`Query timeout in order ${order.n}`);
    });
    this.handler = inspector(this.bq, { authorize: () => true, write: true, ...options });
  }

  /** Makes dead letters, numbered by `n`. The even ones are of shop 7. */
  async fail(count: number, data: object = {}): Promise<void> {
    for (let n = 0; n < count; n++) await this.bq.publish(URN, { n, shop: 7 + n % 2, ...data });
    await this.bq.consume({ waitMs: 0 });
  }

  async bodies(queue: string): Promise<string[]> {
    const bodies = await Array.fromAsync(this.bq.peek(queue, { max: 10_000 }));
    return bodies.map(({ body }) => new TextDecoder().decode(body));
  }

  /** Sends a request, and follows a redirect as a browser does. */
  async get(path: string, init: RequestInit = {}): Promise<Answer> {
    const response = await this.handler(new Request(`http://localhost${path}`, init));
    const { status, headers } = response;
    const text = await response.text();
    return status === 303 ? this.get(headers.get("location")!) : { status, headers, text, path };
  }

  post(path: string, form: Record<string, string> = {}): Promise<Answer> {
    const headers = { origin: "http://localhost" };
    return this.get(path, { method: "POST", headers, body: new URLSearchParams(form) });
  }

  /** Applies the plan of a page, and waits for its report. */
  async apply(plan: Answer): Promise<string> {
    await this.post(linkTo("apply", plan));
    return await this.report(plan);
  }

  report(plan: Answer): Promise<string> {
    return eventually(async () => {
      const text = visibleText(await this.get(plan.path));
      assert.match(text, /Back to the (dead letters|timers)/);
      return text;
    });
  }
}

/** Every address on a page that leads to the page `name`. */
export function linksTo(name: string, { text }: Answer): string[] {
  return [...text.matchAll(new RegExp(`(?:href|action)="([^"?]*/${name}\\?[^"]*)"`, "g"))]
    .map(([, link]) => link!.replaceAll("&amp;", "&"));
}

/** The first of them. */
export function linkTo(name: string, answer: Answer): string {
  return linksTo(name, answer)[0] ?? assert.fail(`no link to '${name}' in: ${visibleText(answer)}`);
}

/** The text of a page without its tags. */
export function visibleText({ text }: Answer): string {
  return text.replace(/<[^>]*>/g, " ").replace(/\s+/g, " ")
    .replaceAll("&quot;", '"').replaceAll("&#39;", "'");
}

export type Memory = ReturnType<typeof memory>;

/** The memory transport with some members replaced. */
export function memoryTransportWith(
  members: (inner: Memory) => object,
  inner: Memory = memory(),
): Memory {
  const own = members(inner);
  return new Proxy(inner, {
    get(_, name) {
      const value = Reflect.get(name in own ? own : inner, name);
      return typeof value === "function" ? value.bind(inner) : value;
    },
  });
}
