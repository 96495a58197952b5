/**
 * Serves a fetch handler such as `monitor` with `node:http`, which Deno, Bun and Node all have.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { codeOf, messageOf } from "../../core/thrown.ts";
import { type HttpModule, httpModule, type HttpRequest, type HttpResponse } from "./platform.ts";

/** The HTTP server of `runWorker`. It takes its port before there is anything to report on. */
export class ProbeServer {
  /** Answers the requests. Set it in the same turn of the event loop in which `listen` resolves. */
  fetch: (request: Request) => Promise<Response> = () =>
    Promise.resolve(new Response(null, { status: 503 }));
  readonly #server: ReturnType<HttpModule["createServer"]> = httpModule().createServer(
    (request, response) => void this.#answer(request, response),
  );

  /**
   * Takes the port, and returns the server's URL.
   *
   * @throws {BabelQueueError} `invalid_option` if the port is in use or forbidden.
   */
  async listen(port: number, host: string | undefined): Promise<string> {
    try {
      await new Promise<void>((resolve, reject) => {
        // The listener stays, so that a later failure to accept a connection is not uncaught.
        this.#server.on("error", reject);
        this.#server.listen({ port, host }, resolve);
      });
    } catch (cause) {
      const reason = codeOf(cause) === "EADDRINUSE" ? "it is already in use" : messageOf(cause);
      const message = `Cannot serve the probes on port ${port}: ${reason}`;
      throw new BabelQueueError("invalid_option", message, { cause });
    }
    const hostname = host?.includes(":") ? `[${host}]` : host ?? "localhost";
    return `http://${hostname}:${this.#server.address().port}`;
  }

  /** Frees the port. It also ends open connections, which a scraper would keep alive. */
  close(): Promise<void> {
    return new Promise((resolve) => {
      this.#server.close(() => resolve());
      this.#server.closeAllConnections();
    });
  }

  async #answer({ method, url }: HttpRequest, response: HttpResponse): Promise<void> {
    try {
      const answer = await this.fetch(new Request(`http://localhost${url}`, { method }));
      const body = await answer.text();
      response.writeHead(answer.status, Object.fromEntries(answer.headers));
      response.end(body);
    } catch (error) {
      // `Request` refuses some methods and paths, and a service's `health` may throw.
      response.writeHead(500, { "content-type": "text/plain; charset=utf-8" });
      response.end(`${messageOf(error)}\n`);
    }
  }
}
