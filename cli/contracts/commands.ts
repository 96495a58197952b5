/**
 * The `bq contracts` commands, which export, compare and document message schemas without a broker.
 *
 * A _registry_ is a `registry.json` that maps each URN (message type) to a JSON Schema file. A
 * _definition_ is a URN with its schema, as declared in the application's code. If no registry is
 * named, `asyncapi` and `gdpr` read the `definitions` and `schemas` of `bq.config.ts`.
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
import { toAsyncApi } from "./asyncapi.ts";
import { type BreakingChange, breakingChanges, unresolvedRefs } from "./compare.ts";
import { type PersonalField, personalFields } from "./personal_fields.ts";
import { messageSchemas, type Schemas, schemasAt } from "./sources.ts";

const REGISTRY_HELP = "a registry.json or its folder (default: the config's schemas)";
/** Shown in the FIELD column for the empty path, which means the whole payload. */
const WHOLE_PAYLOAD_LABEL = "(payload)";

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
          "Cannot export contracts: add your message definitions to 'definitions' in bq.config.ts",
        );
      }
      // `registry.json` is the first entry. Write it last, so it never refers to a missing file.
      for (const [name, text] of [...registryFiles(definitions)].reverse()) {
        writeOutputFile(session, join(folder, name), text);
      }
    });
}

/** Registers `check`. It follows each `$ref`, including those to files alongside the schema. */
function addCheck(contracts: CommandUnknownOpts, session: Session): void {
  contracts.command("check")
    .description(
      "check whether a schema change breaks producers or consumers that use the old schema",
    )
    .argument("<old>", "the old schema, registry.json or registry folder")
    .argument("<new>", "the new schema, registry.json or registry folder")
    .addOption(
      new Option("--only <side>", "report only changes that break this side").choices(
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
    .action(async (oldPath, newPath, { only }) => {
      const { io, out } = session;
      const before = await schemasAt(io, oldPath);
      const after = await schemasAt(io, newPath);
      // A single schema file, unlike a registry, is loaded under the empty URN.
      if (before.has("") !== after.has("")) {
        throw new UsageError(
          "Cannot compare a schema with a registry: pass two schemas or two registries",
        );
      }
      const changes = diffByUrn(before, after).filter(({ breaks }) =>
        !only || breaks.includes(only)
      );
      out.table([
        ...(before.has("") ? [] : [{ title: "URN", cell: ({ urn }: UrnChange) => urn }]),
        { title: "FIELD", cell: ({ path }) => path || WHOLE_PAYLOAD_LABEL },
        { title: "CHANGE", cell: ({ change }) => change },
        {
          title: "BREAKS",
          cell: ({ breaks, unknown }) =>
            unknown
              ? { text: `possibly ${breaks.join(", ")}`, style: "yellow" }
              : { text: breaks.join(", "), style: "red" },
          whole: true,
        },
      ], changes);
      const unresolved = new Set([...before.values(), ...after.values()].flatMap(unresolvedRefs));
      for (const reference of unresolved) {
        out.problem(
          "warning",
          `cannot check the reference '${reference}': ` +
            "its target is not in a file alongside the schema",
        );
      }
      if (changes.length === 0 && unresolved.size > 0) {
        session.exitCode = EXIT.partly;
        return;
      }
      if (changes.length === 0) {
        return out.note(`No change breaks ${only ?? "producers or consumers"}.`);
      }
      out.note(
        "Before you release the new schema, update and deploy the affected producers or " +
          "consumers. Alternatively, give the changed message type a new URN.",
      );
      session.exitCode = EXIT.failed;
    });
}

type UrnChange = BreakingChange & { readonly urn: string };

/** Lists the breaking changes of every old URN. A URN that was only added breaks nothing. */
function diffByUrn(before: Schemas, after: Schemas): UrnChange[] {
  return [...before].flatMap(([urn, oldSchema]) => {
    const newSchema = after.get(urn);
    const removal = {
      path: "",
      change: "the message type is removed",
      breaks: ["producers", "consumers"],
    } as const;
    return (newSchema ? breakingChanges(oldSchema, newSchema) : [removal]).map((change) => ({
      urn,
      ...change,
    }));
  });
}

function addAsyncApi(contracts: CommandUnknownOpts, session: Session): void {
  contracts.command("asyncapi")
    .description("write an AsyncAPI 3 document")
    .argument("[registry]", REGISTRY_HELP)
    .option("-o, --out <file>", "write to a file instead of standard output")
    .option("--title <text>", "the document's title", "BabelQueue Event Catalog")
    .option("--doc-version <text>", "the document's version", "1.0.0")
    .addHelpText("after", examples("bq contracts asyncapi --out asyncapi.json"))
    .action(async (registry, { out: file, title, docVersion: version }) => {
      const document = toAsyncApi(await messageSchemas(session, registry), { title, version });
      const text = JSON.stringify(document, null, 2);
      if (file === undefined) session.out.text(text);
      else writeOutputFile(session, file, `${text}\n`);
    });
}

/** Registers `gdpr`, which lists the fields that are marked or whose names suggest personal data. */
function addGdpr(contracts: CommandUnknownOpts, session: Session): void {
  contracts.command("gdpr")
    .description("list each personal field, and whether it is encrypted")
    .argument("[registry]", REGISTRY_HELP)
    .option("--require", "exit with code 1 if a personal field is not encrypted")
    .addHelpText("after", examples("bq contracts gdpr", "bq contracts gdpr contracts --require"))
    .action(async (registry, { require }) => {
      const config = await session.config();
      const fields = [...await messageSchemas(session, registry)]
        .flatMap(([urn, schema]) => personalFields(urn, schema, config));
      session.out.table([
        { title: "URN", cell: ({ urn }) => urn },
        { title: "FIELD", cell: ({ path }) => path || WHOLE_PAYLOAD_LABEL, whole: true },
        { title: "CATEGORY", cell: ({ category }) => category },
        { title: "ENCRYPTED", cell: encryptionCell },
      ], fields);
      if (fields.length === 0) {
        session.out.note(
          "No field is marked x-gdpr-sensitive, and no field name suggests personal data.",
        );
      }
      if (require && fields.some(({ encrypted }) => encrypted === false)) {
        session.exitCode = EXIT.failed;
      }
    });
}

function encryptionCell({ encrypted, why }: PersonalField): Part {
  // Null means that it is unknown whether the field is encrypted.
  if (encrypted === null) return why;
  return encrypted ? { text: "yes", style: "green" } : { text: `no: ${why}`, style: "red" };
}

function writeOutputFile({ io, out }: Session, file: string, text: string): void {
  const path = resolve(io.cwd, file);
  try {
    mkdirSync(dirname(path), { recursive: true });
    writeFileSync(path, text);
  } catch (cause) {
    throw new Error(`Cannot write '${file}': ${reasonOf(cause)}`, { cause });
  }
  if (out.json) out.jsonLine({ file });
  else out.line(file);
}
