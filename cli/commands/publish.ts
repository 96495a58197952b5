/**
 * The command `publish`. It applies the schemas, plugins and cipher in `bq.config.ts` (the
 * `Application`), so the message is validated and encrypted as if the application had sent it.
 *
 * @module
 */

import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { type Application, loadApplication } from "../setup/application.ts";
import { rehearsePublish } from "../setup/dry_run.ts";
import { encrypt } from "../setup/encryption.ts";
import { durationMs, examples, instant, repeated } from "../terminal/arguments.ts";
import { parseNameValue, readJsonArgument } from "../files/data_changes.ts";
import { UsageError } from "../terminal/exit.ts";
import { withParsedNumbers } from "../text/exact_numbers.ts";
import type { Session } from "../setup/session.ts";

export function addPublish(program: CommandUnknownOpts, session: Session): void {
  const { out, io } = session;
  program.command("publish")
    .description("publish one message, validated and encrypted according to the config")
    .argument("<urn>", "the message type, such as urn:babel:orders:created")
    .argument("<data>", "a JSON object, @file, or - for standard input")
    .option("-q, --queue <queue>", "default: the config's options.queue, or 'default'")
    .option("--key <key>", "the message key, if the broker supports keys")
    .option("-H, --header <name=value>", "a header; may be repeated", repeated)
    .option(
      "--delay <duration>",
      "the delay before the first delivery, such as 5m, 2d or a number of seconds",
      durationMs,
    )
    .option("--at <time>", "the time of the first delivery, such as 2030-01-31T09:00Z", instant)
    .option("--trace-id <id>", "the id of the trace to continue")
    .option("--dry-run", "validate the data and send nothing")
    .addHelpText(
      "after",
      examples(
        `bq publish urn:babel:orders:created '{"order_id":1042}' --queue orders`,
        "bq publish urn:babel:mail:send '@mail.json' --queue mail --delay 5m",
      ),
    )
    .action(async (urn, input, { key, header, delay, at, traceId, dryRun, ...options }) => {
      if (at && delay) throw new UsageError("Cannot use --at with --delay: pass only one of them");
      if (at && at.getTime() < Date.now()) {
        out.problem("warning", "the --at time is in the past, so the message is due immediately");
      }
      const limits = (await session.config()).options?.limits;
      const exactData = await readJsonArgument(
        io,
        input,
        "the data",
        limits,
      );
      const headers = Object.fromEntries(
        (header ?? []).map((pair) => parseNameValue(pair, "--header")),
      );
      const application = await loadApplication(session);
      const data = await application.check(urn, withParsedNumbers(exactData));
      if (dryRun) {
        await rehearsePublish(application, urn, data, limits);
        // Encrypt and discard the result, so that a dry run also reports encryption errors.
        await encrypt(application.gdprPlugins, urn, data, exactData);
        if (out.json) return out.jsonLine({ urn, dryRun });
        return out.line(`${await describeValidation(application, urn)} Nothing was sent.`);
      }
      const bq = await session.client();
      for (const plugin of application.pluginsToPublish(exactData)) bq.use(plugin);
      const { queue = application.queueOf(urn) ?? bq.internals.queue } = options;
      if (header && !bq.transport.capabilities.headers) {
        out.problem("warning", "this broker does not support headers, so --header is ignored");
      }
      if (key !== undefined && !bq.transport.capabilities.keys) {
        out.problem("warning", "this broker does not support keys, so --key is ignored");
      }
      // Prefer the definition (the URN with its schema). The `gdpr` plugin can then refuse it if the
      // definition marks fields for encryption but is missing from the plugin's `schemas` option.
      const definitionOrUrn = application.definitionOf(urn) ?? urn;
      // No abort signal: if Ctrl-C cut the wait for the broker short, the outcome would be unknown.
      const id = await bq.publish(definitionOrUrn, data, {
        queue,
        headers,
        ...(key === undefined ? {} : { key }),
        ...(traceId === undefined ? {} : { traceId }),
        ...(delay === undefined ? {} : { delayMs: delay }),
        ...(at && { at }),
      });
      if (out.json) return out.jsonLine({ id, urn, queue });
      out.line(id);
      out.note(`Published to '${queue}'.`);
    });
}

async function describeValidation(application: Application, urn: string): Promise<string> {
  return await application.validates(urn)
    ? "The data is valid."
    : `The data was not validated: no schema is configured for '${urn}'.`;
}
