/**
 * `bq contracts`: the schemas of messages, without a broker.
 *
 * @module
 */

import { registryFiles } from "@bq/core/schema";
import { type CommandUnknownOpts, Option } from "@commander-js/extra-typings";
import { mkdirSync, writeFileSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import { examples } from "../terminal/arguments.ts";
import { EXIT, UsageError } from "../terminal/exit.ts";
import { reasonOf } from "../files/files.ts";
import type { Part } from "../terminal/output.ts";
import type { Session } from "../setup/session.ts";
import { asyncApiOf } from "./asyncapi.ts";
import { type BreakingChange, breakingChanges, unresolvedIn } from "./compare.ts";
import { type PersonalField, personalFields } from "./personal_fields.ts";
import { messageSchemas, type Schemas, schemasAt } from "./sources.ts";

const REGISTRY = "a registry.json or its folder; without it, the schemas of the config";
const PAYLOAD = "(payload)";

/** Adds `contracts` and its four commands. */
export function addContracts(program: CommandUnknownOpts, session: Session): void {
  const contracts = program.command("contracts").description(
    "export, compare and describe schemas",
  );
  for (const add of [addExport, addCheck, addAsyncApi, addGdpr]) add(contracts, session);
}

function addExport(contracts: CommandUnknownOpts, session: Session): void {
  contracts.command("export")
    .description("write the config's definitions as a registry, for services in other languages")
    .argument("<folder>", "the folder for registry.json and a JSON Schema for each URN")
    .addHelpText("after", examples("bq contracts export contracts"))
    .action(async (folder) => {
      const { definitions = [] } = await session.config();
      if (definitions.length === 0) {
        throw new UsageError(
          "Cannot export contracts: give bq.config.ts the 'definitions' of your messages",
        );
      }
      // The registry comes last, so that it never names a file that is not there.
      for (const [name, text] of [...registryFiles(definitions)].reverse()) {
        write(session, join(folder, name), text);
      }
    });
}

function addCheck(contracts: CommandUnknownOpts, session: Session): void {
  contracts.command("check")
    .description(
      "check whether a schema change breaks producers or consumers that use the old schema",
    )
    .argument("<old>", "a schema, a registry.json or its folder")
    .argument("<new>", "the same, after the change")
    .addOption(
      new Option("--only <side>", "ignore changes that break only the other side").choices(
        ["producers", "consumers"] as const,
      ),
    )
    .addHelpText(
      "after",
      examples(
        "bq contracts check released/registry.json contracts/registry.json",
        "git show main:order.json | bq contracts check - order.json",
      ),
    )
    .action(async (before, after, { only }) => {
      const { io, out } = session;
      const [old, now] = [await schemasAt(io, before), await schemasAt(io, after)];
      if (old.has("") !== now.has("")) {
        throw new UsageError("Cannot compare a schema with a registry: give two of one kind");
      }
      const changes = changesOf(old, now).filter(({ breaks }) => !only || breaks.includes(only));
      out.table([
        ...(old.has("") ? [] : [{ title: "URN", cell: ({ urn }: Change) => urn }]),
        { title: "FIELD", cell: ({ path }) => path || PAYLOAD },
        { title: "CHANGE", cell: ({ change }) => change },
        {
          title: "BREAKS",
          cell: ({ breaks, unknown }) =>
            unknown
              ? { text: `perhaps ${breaks.join(", ")}`, style: "yellow" }
              : { text: breaks.join(", "), style: "red" },
          whole: true,
        },
      ], changes);
      const unread = new Set([...old.values(), ...now.values()].flatMap(unresolvedIn));
      for (const reference of unread) {
        out.problem(
          "warning",
          `cannot check the reference '${reference}': its target is not in a file beside the schema`,
        );
      }
      if (changes.length === 0 && unread.size > 0) return void (session.exitCode = EXIT.partly);
      if (changes.length === 0) {
        return out.note(`No change breaks ${only ?? "producers or consumers"}.`);
      }
      out.note("Deploy the side that breaks first, or give the changed message a new URN.");
      session.exitCode = EXIT.failed;
    });
}

type Change = BreakingChange & { readonly urn: string };

function changesOf(old: Schemas, now: Schemas): Change[] {
  return [...old].flatMap(([urn, before]) => {
    const after = now.get(urn);
    const removed = {
      path: "",
      change: "the message is removed",
      breaks: ["producers", "consumers"],
    } as const;
    return (after ? breakingChanges(before, after) : [removed]).map((change) => ({
      urn,
      ...change,
    }));
  });
}

function addAsyncApi(contracts: CommandUnknownOpts, session: Session): void {
  contracts.command("asyncapi")
    .description("write an AsyncAPI 3 document")
    .argument("[registry]", REGISTRY)
    .option("-o, --out <file>", "write to a file instead of standard output")
    .option("--title <text>", "the title of the document", "BabelQueue Event Catalog")
    .option("--doc-version <text>", "the version of the document", "1.0.0")
    .addHelpText("after", examples("bq contracts asyncapi --out asyncapi.json"))
    .action(async (registry, { out: file, title, docVersion: version }) => {
      const document = asyncApiOf(await messageSchemas(session, registry), { title, version });
      const text = JSON.stringify(document, null, 2);
      if (file === undefined) session.out.text(text);
      else write(session, file, `${text}\n`);
    });
}

function addGdpr(contracts: CommandUnknownOpts, session: Session): void {
  contracts.command("gdpr")
    .description("list each personal field, and whether it is encrypted")
    .argument("[registry]", REGISTRY)
    .option("--require", "exit with 1 when a field is not encrypted")
    .addHelpText("after", examples("bq contracts gdpr", "bq contracts gdpr contracts --require"))
    .action(async (registry, { require }) => {
      const config = await session.config();
      const fields = [...await messageSchemas(session, registry)]
        .flatMap(([urn, schema]) => personalFields(urn, schema, config));
      session.out.table([
        { title: "URN", cell: ({ urn }) => urn },
        { title: "FIELD", cell: ({ path }) => path || PAYLOAD, whole: true },
        { title: "CATEGORY", cell: ({ category }) => category },
        { title: "ENCRYPTED", cell: verdictOf },
      ], fields);
      if (fields.length === 0) {
        session.out.note("No field is marked, and no field name suggests personal data.");
      }
      if (require && fields.some(({ encrypted }) => encrypted === false)) {
        session.exitCode = EXIT.failed;
      }
    });
}

function verdictOf({ encrypted, why }: PersonalField): Part {
  if (encrypted === null) return why;
  return encrypted ? { text: "yes", style: "green" } : { text: `no: ${why}`, style: "red" };
}

function write({ io, out }: Session, file: string, text: string): void {
  const path = resolve(io.cwd, file);
  try {
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, text);
  } catch (cause) {
    throw new Error(`Cannot write '${file}': ${reasonOf(cause)}`, { cause });
  }
  if (out.json) out.value({ file });
  else out.line(file);
}
