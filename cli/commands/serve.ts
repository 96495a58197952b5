/**
 * The commands that open the inspector: `serve` and `demo`.
 *
 * @module
 */

import type { BabelQueue, JsonObject } from "@bq/core";
import { type CommandUnknownOpts, InvalidArgumentError } from "@commander-js/extra-typings";
import { applicationOf } from "../setup/application.ts";
import { examples } from "../terminal/arguments.ts";
import { UsageError } from "../terminal/exit.ts";
import type { serveInspector } from "../inspector/serve.ts";
import type { Session } from "../setup/session.ts";

function port(text: string): number {
  if (/^\d{1,5}$/.test(text) && Number(text) <= 65_535) return Number(text);
  throw new InvalidArgumentError("It must be from 0 to 65535; 0 takes a free port.");
}

const LOOPBACK = /^(localhost\.?|(::ffff:)?127(\.\d+){1,3}|[0:]*:0*1)$/i;

/** Adds the commands. */
export function addServe(program: CommandUnknownOpts, session: Session): void {
  program.command("serve")
    .description("open the inspector page on this machine")
    .argument("[queues...]", "default: those of the config, or all that the broker lists")
    .option("-p, --port <port>", "default: a free one", port)
    .option("--host <host>", "the address to listen on (default: loopback)")
    .option(
      "--public-url <url>",
      "its public URL behind a proxy, such as https://ops.example.com",
    )
    .option("--write", "allow redrive, drop, edit and pause")
    .addHelpText(
      "after",
      "\nSet BQ_METRICS_TOKEN to let Prometheus scrape /metrics with that token.",
    )
    .addHelpText("after", examples("bq serve", "bq serve orders mail --write --port 8080"))
    .action(async (named, options) => {
      if (options.host && !LOOPBACK.test(options.host)) {
        session.out.problem(
          "warning",
          `On ${options.host}, the token and the messages cross the network unencrypted. ` +
            "Listen on loopback, and reach it through 'ssh -L' or a TLS proxy on this machine.",
        );
      }
      const metricsToken = metricsTokenOf(session);
      const application = await applicationOf(session);
      const check = (urn: string, data: unknown): Promise<void> =>
        application.checkStored(urn, data as JsonObject);
      const queues = await session.queues(named);
      session.guessCompanion();
      const bq = await session.client();
      if (metricsToken && !queues.queues && !bq.transport.queues) {
        session.out.problem(
          "warning",
          `This broker does not list its queues, so /metrics covers only '${bq.internals.queue}' ` +
            `and the queues that a companion knows. Name the queues, as in '${session.name} serve orders mail'.`,
        );
      }
      const { label, guessesCompanion } = session;
      await serve(session, bq, {
        ...options,
        ...queues,
        check,
        label,
        metricsToken,
        guessesCompanion,
      });
    });

  program.command("demo")
    .description("open the inspector with sample data in memory; needs no broker")
    .option("-p, --port <port>", "default: a free one", port)
    .addHelpText("after", examples("bq demo"))
    .action(async (options) => {
      const { startDemo } = await import("../inspector/demo.ts");
      const demo = await startDemo();
      await serve(session, demo.bq, { ...options, write: true }).finally(() => demo.stop());
    });
}

/** A secret mount or a `.env` file often adds a line break or quotes. No message shows the value. */
function metricsTokenOf({ io, out }: Session): string | undefined {
  let token: string | undefined;
  try {
    token = io.env["BQ_METRICS_TOKEN"]?.trim().replace(/^(["'])(.*)\1$/, "$2");
  } catch {
    // Deno may allow only a list of variables, and the pages need no token.
    return undefined;
  }
  if (token === "") out.problem("warning", "BQ_METRICS_TOKEN is empty, so /metrics stays closed.");
  if (!token || /^[!-~]+$/.test(token)) return token;
  throw new UsageError(
    "Cannot use BQ_METRICS_TOKEN: a bearer token is printable ASCII, without spaces",
  );
}

/** Ctrl-C is the way to end a server, so its exit code is 0. */
async function serve(
  { out, io: { signal } }: Session,
  bq: BabelQueue,
  options: NonNullable<Parameters<typeof serveInspector>[1]>,
): Promise<void> {
  const server = await (await import("../inspector/serve.ts")).serveInspector(bq, options);
  const { url, port } = server;
  if (out.json) {
    out.value({ url, write: options.write ?? false, ...(options.publicUrl && { port }) });
  } else out.line(url);
  if (options.publicUrl) out.note(`The proxy must pass its requests to port ${port}.`);
  if (options.metricsToken) out.note("Prometheus may scrape /metrics with BQ_METRICS_TOKEN.");
  const rights = options.write
    ? "It may redrive, drop, edit and pause"
    : "It is read-only; --write allows changes";
  out.note(`Open this address. ${rights}. Press Ctrl-C to stop.`);
  if (!signal.aborted) await new Promise((end) => signal.addEventListener("abort", end));
  await server.close();
}
