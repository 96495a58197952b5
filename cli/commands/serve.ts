/**
 * The commands that start the inspector, a web UI for queues and dead letters. `serve` connects it
 * to a broker, and `demo` to sample data in memory.
 *
 * @module
 */

import type { BabelQueue } from "@bq/core";
import { type CommandUnknownOpts, InvalidArgumentError } from "@commander-js/extra-typings";
import { loadApplication } from "../setup/application.ts";
import { examples } from "../terminal/arguments.ts";
import { UsageError } from "../terminal/exit.ts";
import type { serveInspector } from "../inspector/serve.ts";
import type { Session } from "../setup/session.ts";

function parsePort(text: string): number {
  if (/^\d{1,5}$/.test(text) && Number(text) <= 65_535) return Number(text);
  throw new InvalidArgumentError("The port must be from 0 to 65535; 0 picks a free port.");
}

/** Matches `localhost`, `127.x.x.x` (also abbreviated or mapped to IPv6), and `::1`. */
const LOOPBACK_HOST = /^(localhost\.?|(::ffff:)?127(\.\d+){1,3}|[0:]*:0*1)$/i;

/** Registers `serve` and `demo`. */
export function addServe(program: CommandUnknownOpts, session: Session): void {
  program.command("serve")
    .description("open the inspector page on this machine")
    .argument("[queues...]", "default: the config's queues, or all that the broker lists")
    .option("-p, --port <port>", "default: any free port", parsePort)
    .option("--host <host>", "the address to listen on (default: loopback)")
    .option(
      "--public-url <url>",
      "the inspector's public URL behind a proxy, such as https://ops.example.com",
    )
    .option("--write", "allow redrive, drop, edit and pause")
    .addHelpText(
      "after",
      "\nSet BQ_METRICS_TOKEN to let Prometheus scrape /metrics with that token.",
    )
    .addHelpText("after", examples("bq serve", "bq serve orders mail --write --port 8080"))
    .action(async (namedQueues, options) => {
      if (options.host && !LOOPBACK_HOST.test(options.host)) {
        session.out.problem(
          "warning",
          `The inspector listens on ${options.host}, so its token and your messages cross the ` +
            "network unencrypted. To protect them, listen on loopback instead, and connect " +
            "through 'ssh -L' or a TLS proxy on this machine.",
        );
      }
      const metricsToken = readMetricsToken(session);
      const application = await loadApplication(session);
      const queueScope = await session.queues(namedQueues);
      session.guessCompanion();
      const bq = await session.client();
      if (metricsToken && !queueScope.queues && !bq.transport.queues) {
        session.out.problem(
          "warning",
          `This broker does not list its queues, so /metrics covers only '${bq.internals.queue}' ` +
            "and any queues that are recorded in a companion store. To cover other queues, pass " +
            `their names, as in '${session.name} serve orders mail'.`,
        );
      }
      const { label, guessesCompanion } = session;
      await runInspector(session, bq, {
        ...options,
        ...queueScope,
        application,
        outbox: await session.outboxForJobs(),
        label,
        metricsToken,
        guessesCompanion,
      });
    });

  program.command("demo")
    .description("open the inspector with sample data in memory; needs no broker")
    .option("-p, --port <port>", "default: any free port", parsePort)
    .addHelpText("after", examples("bq demo"))
    .action(async (options) => {
      const { startDemo } = await import("../inspector/demo.ts");
      const demo = await startDemo();
      await runInspector(session, demo.bq, { ...options, write: true }).finally(() => demo.stop());
    });
}

/**
 * Reads `BQ_METRICS_TOKEN`, and strips the line break or quotes that a mounted secret or a `.env`
 * file often adds. Warnings and errors never include the value.
 */
function readMetricsToken({ io, out }: Session): string | undefined {
  let token: string | undefined;
  try {
    token = io.env["BQ_METRICS_TOKEN"]?.trim().replace(/^(["'])(.*)\1$/, "$2");
  } catch {
    // Deno throws if `--allow-env` does not list the variable. The pages work without this token.
    return undefined;
  }
  if (token === "") {
    out.problem("warning", "BQ_METRICS_TOKEN is empty, so /metrics rejects all requests.");
  }
  // `[!-~]` is printable ASCII without the space.
  if (!token || /^[!-~]+$/.test(token)) return token;
  throw new UsageError(
    "Cannot use BQ_METRICS_TOKEN: a bearer token must be printable ASCII, without spaces",
  );
}

/** Runs the inspector until Ctrl-C. That is the normal way to stop it, so the exit code stays 0. */
async function runInspector(
  { out, io: { signal } }: Session,
  bq: BabelQueue,
  options: NonNullable<Parameters<typeof serveInspector>[1]>,
): Promise<void> {
  const server = await (await import("../inspector/serve.ts")).serveInspector(bq, options);
  const { url, port } = server;
  if (out.json) {
    out.jsonLine({ url, write: options.write ?? false, ...(options.publicUrl && { port }) });
  } else out.line(url);
  if (options.publicUrl) out.note(`The proxy must forward requests to port ${port}.`);
  if (options.metricsToken) out.note("Prometheus can scrape /metrics with BQ_METRICS_TOKEN.");
  const permissionsNote = options.write
    ? "The inspector can redrive, drop, edit and pause"
    : "The inspector is read-only; pass --write to allow changes";
  out.note(`Open this address in a browser. ${permissionsNote}. Press Ctrl-C to stop.`);
  if (!signal.aborted) await new Promise((resolve) => signal.addEventListener("abort", resolve));
  await server.close();
}
