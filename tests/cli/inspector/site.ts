/**
 * Helpers for testing the inspector (`cli/inspector/`) without a browser or a server. They call its
 * fetch handler directly, and extract links and text from the HTML.
 *
 * @module
 */

import { BabelQueue, type BabelQueueOptions, memory } from "@bq/core";
import { inspector, type InspectorOptions } from "@bq/cli/inspector";
import type { Transport } from "@bq/core/transport";
import assert from "node:assert/strict";
import { eventually, test as plainTest, type TestOptions } from "../../fixtures/harness.ts";

export const URN = "urn:shop:orders:placed";

/** The path of the page that lists the dead letters of `orders`. */
export const DEAD_LETTER_QUEUE = "/messages?queue=orders&dead=true";

const clients: BabelQueue[] = [];

/** Registers a test that afterwards closes the client of every `Visit`. */
export function test(name: string, run: () => void | Promise<void>, options?: TestOptions): void {
  plainTest(name, async () => {
    try {
      await run();
    } finally {
      await Promise.all(clients.splice(0).map((bq) => bq.close()));
    }
  }, options);
}

/** An HTTP response whose body has been read. */
export interface Answer {
  readonly status: number;
  readonly headers: Headers;
  readonly text: string;
  /** The path and query after redirects. */
  readonly path: string;
}

/** A client of `orders` whose handler always fails, and its inspector, writable by default. */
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

  /** Creates dead letters with `n` from 0. Their `shop` is 7 if `n` is even, and otherwise 8. */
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

  /** Submits a form as if from one of the inspector's own pages. */
  post(path: string, form: Record<string, string> = {}): Promise<Answer> {
    const headers = { origin: "http://localhost" };
    return this.get(path, { method: "POST", headers, body: new URLSearchParams(form) });
  }

  /** Applies the plan of a page, and waits for its report. */
  async apply(plan: Answer): Promise<string> {
    await this.post(linkTo("apply", plan));
    return await this.report(plan);
  }

  /** Waits until a plan has finished, and returns the text of its report. */
  report(plan: Answer): Promise<string> {
    return eventually(async () => {
      const text = visibleText(await this.get(plan.path));
      assert.match(text, /Back to the (dead letters|timers|schedules)/);
      return text;
    });
  }
}

/** Returns a page's links and form actions that lead to the route `name` with a query string. */
export function linksTo(name: string, { text }: Answer): string[] {
  return [...text.matchAll(new RegExp(`(?:href|action)="([^"?]*/${name}\\?[^"]*)"`, "g"))]
    .map(([, link]) => link!.replaceAll("&amp;", "&"));
}

/** Returns the first result of `linksTo`, or fails if there is none. */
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
  const overrides = members(inner);
  return new Proxy(inner, {
    get(_, name) {
      const value = Reflect.get(name in overrides ? overrides : inner, name);
      return typeof value === "function" ? value.bind(inner) : value;
    },
  });
}
