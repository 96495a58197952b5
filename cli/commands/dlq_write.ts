/**
 * The commands that change dead letters: `dlq redrive`, `dlq drop` and `dlq edit`.
 *
 * Each command only builds a _plan_, a preview of the change. `write` or `drop` then shows the
 * plan, asks for confirmation, applies it and reports the result. If the broker can only browse by
 * receiving, `confirmBrowseForPlan` gets the user's consent for that before the plan is built.
 *
 * @module
 */

import type { JsonObject } from "@bq/core";
import { type FoundMessage, planDrop, planEdit, planRedrive } from "@bq/core/operations";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { loadApplication } from "../setup/application.ts";
import { encrypt, withDecrypted } from "../setup/encryption.ts";
import { examples, repeated } from "../terminal/arguments.ts";
import { confirmBrowseForPlan } from "../steps/consent.ts";
import { assertEditKeepsEncryption } from "../files/clear_text.ts";
import { parseEditOptions } from "../files/data_changes.ts";
import { UsageError } from "../terminal/exit.ts";
import {
  idArgument,
  maxOption,
  receiveOption,
  selectionOf,
  whereOption,
} from "../terminal/selection.ts";
import { restoreLiterals, withAllLiterals, withParsedNumbers } from "../text/exact_numbers.ts";
import type { Session } from "../setup/session.ts";
import { drop, dryRunOption, keepOption, rateOption, write, yesOption } from "../steps/writer.ts";

/** Registers `redrive`, `drop` and `edit` under `dlq`. */
export function addDlqWrite(dlq: CommandUnknownOpts, session: Session): void {
  const addChangeCommand = (name: string, description: string) =>
    dlq.command(name)
      .description(description)
      .argument("<queue>", "the dead-letter queue")
      .addArgument(idArgument())
      .addOption(whereOption())
      .addOption(maxOption("the maximum number of messages"))
      .addOption(rateOption())
      .addOption(dryRunOption())
      .addOption(yesOption())
      .addOption(receiveOption())
      // The plan consults the companion (the store for pauses and delayed messages) to see whether
      // the target queue is paused, and which delayed messages a drop would leave behind. If no
      // companion is configured, try the broker's own server, provided that it can host one.
      .hook("preAction", () => session.guessCompanion());

  addChangeCommand("redrive", "send dead letters back to their queue")
    .option("--to <queue>", "the target queue (default: each message's original queue)")
    .option(
      "--every-group",
      "on Kafka and Pulsar: send to every consumer group, not only the group where the message " +
        "failed",
    )
    .option(
      "--bypass",
      "mark the messages as a replay, so that handlers run but skip their ctx.effect calls",
    )
    .addHelpText(
      "after",
      examples(
        "bq dlq redrive orders.dlq --where 'data.shop:7' --dry-run",
        "bq dlq redrive orders.dlq --where 'error~timeout' --rate 50 --yes",
      ),
    )
    .action(async (queue, id, { to, bypass, ...options }) => {
      if (to === queue) {
        throw new UsageError(
          `Cannot redrive '${queue}' into itself: pass a different queue to --to`,
        );
      }
      // The flag `--bypass` marks messages as a replay. The config's `bypass` keys sign that mark.
      const { bypass: signingOptions } = await session.config();
      const replayNote = signingOptions
        ? "as a signed replay: handlers run, and skip only their ctx.effect calls"
        : "as an unsigned replay: handlers run, and skip only their ctx.effect calls. However, " +
          "workers whose replayGuard requires a signature will not skip those calls. To sign the " +
          "replay, set 'bypass.keys' in the config";
      await write(session, options, {
        id,
        details: bypass ? [replayNote] : [],
        plan: async (bq) =>
          planRedrive(bq, queue, {
            ...selectionOf(options, id),
            ...await confirmBrowseForPlan(session, bq, options.receive ?? options.yes),
            toQueue: to,
            everyGroup: options.everyGroup,
            bypass: bypass && (signingOptions ?? true),
          }),
      });
    });

  addChangeCommand("drop", "remove dead letters")
    .addOption(keepOption())
    .addHelpText(
      "after",
      examples("bq dlq drop orders.dlq --where 'age>30d' --keep dropped.ndjson"),
    )
    .action(async (queue, id, options) => {
      await drop(session, options, {
        id,
        plan: async (bq, keep) =>
          planDrop(bq, queue, {
            ...selectionOf(options, id),
            ...await confirmBrowseForPlan(session, bq, options.receive ?? options.yes),
            keep,
          }),
      });
    });

  addChangeCommand("edit", "edit and validate the data of dead letters, then redrive them")
    .option("--set <path=value>", "set a field; a non-JSON value is treated as a string", repeated)
    .option("--unset <path>", "remove a field", repeated)
    .option("--patch <json>", "a JSON merge patch, @file, or - for standard input", repeated)
    .option("--not-encrypted", "allow changing a plain-text value that bq mistakes for ciphertext")
    .option("--to <queue>", "the target queue (default: each message's original queue)")
    .option(
      "--every-group",
      "on Kafka and Pulsar: send to every consumer group, not only the group where the message " +
        "failed",
    )
    .addHelpText(
      "after",
      examples(
        "bq dlq edit orders.dlq --where 'data.currency:EURO' --set currency=EUR",
        `bq dlq edit orders.dlq 7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b --patch '{"items":[]}'`,
      ),
    )
    .action(async (queue, id, { to, ...options }) => {
      const warn = (text: string): void => session.out.problem("warning", text);
      const { steps: details, apply: applyEdits } = await parseEditOptions(
        session.io,
        options,
        warn,
      );
      const application = await loadApplication(session);
      const { plugins, gdprPlugins } = application;
      // Decrypts, edits, validates and re-encrypts one payload. The edit must not silently replace
      // an encrypted value with plaintext, unless the user passed `--not-encrypted`.
      const change = (data: JsonObject, { urn, body }: FoundMessage): Promise<JsonObject> =>
        withDecrypted(gdprPlugins, urn, data, async ({ data: decrypted, exact, encryptions }) => {
          const exactEdited = applyEdits(withAllLiterals(exact, body));
          const edited = withParsedNumbers(exactEdited);
          await application.check(urn, edited);
          const stored = await encrypt(gdprPlugins, urn, edited, exactEdited);
          if (!options.notEncrypted) {
            await assertEditKeepsEncryption(
              { original: data, decrypted, edited, stored },
              { urn, definition: application.definitionOf(urn), plugins, encryptions },
            );
          }
          return restoreLiterals(stored, exactEdited);
        });
      await write(session, options, {
        id,
        details,
        plan: async (bq) =>
          planEdit(bq, queue, {
            ...selectionOf(options, id),
            ...await confirmBrowseForPlan(session, bq, options.receive ?? options.yes),
            toQueue: to,
            everyGroup: options.everyGroup,
            change,
          }),
      });
    });
}
