/**
 * The diagnostic commands. `check` validates envelopes (messages in the JSON wire format) from
 * files or standard input, and `doctor` looks for problems in a broker's setup and queues.
 *
 * @module
 */

import { checkEnvelope, diagnose } from "@bq/core/operations";
import { type ConnectionError, type Finding, fromBase64 } from "@bq/core/transport";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { examples } from "../terminal/arguments.ts";
import { EXIT, exitCodeOf, UsageError } from "../terminal/exit.ts";
import { readErrorThrower } from "../files/files.ts";
import { readJsonValues } from "../files/json_values.ts";
import type { Part } from "../terminal/output.ts";
import type { Session } from "../setup/session.ts";
import { counted, number } from "../text/words.ts";

const LEVEL_STYLES = { ok: "green", warning: "yellow", error: "red" } as const;

function formatLevel(level: Finding["level"], width = 0): Part {
  return { text: level.padEnd(width), style: LEVEL_STYLES[level] };
}

/** Registers `check` and `doctor`. */
export function addChecks(program: CommandUnknownOpts, session: Session): void {
  program.command("check")
    .description("validate envelopes and show the rules that they break; needs no broker")
    .argument("[files...]", "JSON, NDJSON or an export; default: standard input")
    .addHelpText("after", examples("bq check message.json", "./producer | bq check --json"))
    .action(async (files) => {
      if (files.length === 0 && session.io.stdin.isTTY) {
        throw new UsageError("Cannot check envelopes: pass a file, or pipe them to standard input");
      }
      await checkFiles(session, files.length === 0 ? ["-"] : files);
    });

  program.command("doctor")
    .description("find problems that can lose or stall messages, and show how to fix them")
    .argument("[queues...]", "default: the config's queues, or all that the broker lists")
    .addHelpText("after", examples("bq doctor", "bq doctor orders mail --json"))
    .action((queues) => runDoctor(session, queues));
}

async function checkFiles(session: Session, files: readonly string[]): Promise<void> {
  const { out, io } = session;
  let [envelopeCount, invalidCount] = [0, 0];
  for (const file of files) {
    const countBeforeFile = envelopeCount;
    for await (const { line, text } of readJsonValues(io, file)) {
      const problems = checkEnvelope(extractBody(text));
      const isValid = problems.every(({ level }) => level !== "error");
      envelopeCount++;
      if (!isValid) invalidCount++;
      if (out.json) out.jsonLine({ file, line, valid: isValid, problems });
      else {
        for (const { rule, level, message } of problems) {
          out.line(
            `${file === "-" ? "stdin" : file}:${line}: `,
            formatLevel(level),
            ` ${rule}: ${message}`,
          );
        }
      }
      // Keep checking even if the output pipe has closed, because the exit code covers all input.
      await out.ready();
    }
    if (envelopeCount === countBeforeFile) readErrorThrower(file)("it contains no envelopes");
  }
  const summary = `${counted(envelopeCount, "envelope")}: ${
    number(envelopeCount - invalidCount)
  } valid, ${number(invalidCount)} invalid.`;
  if (out.json) out.note(summary);
  else out.line(summary);
  if (invalidCount > 0) session.exitCode = EXIT.failed;
}

/**
 * Returns the message body if `text` is a line written by `bq export`, and otherwise `text` itself.
 * An export line has a `queue` and a body, but no `job` (the envelope's field for the URN).
 */
function extractBody(text: string): string | Uint8Array {
  if (!text.includes('"body')) return text;
  try {
    const { queue, job, body, bodyBase64 } = JSON.parse(text);
    if (typeof queue !== "string" || job !== undefined) return text;
    return typeof body === "string" ? body : fromBase64(bodyBase64) ?? text;
  } catch {
    return text;
  }
}

async function runDoctor(session: Session, queues: readonly string[]): Promise<void> {
  const { out, io: { signal } } = session;
  session.guessCompanion();
  const findings = await connectAndDiagnose(session, queues);
  const errors = findings.filter(({ level }) => level === "error");
  const isUnreachable = errors.some(({ check }) => check === "connection" || check === "login");
  if (errors.length > 0) session.exitCode = isUnreachable ? EXIT.unreachable : EXIT.failed;
  signal.throwIfAborted();
  for (const finding of findings) {
    const { level, check, queue } = finding;
    const message = out.redact(finding.message);
    const cure = finding.cure && out.redact(finding.cure);
    if (out.json) out.jsonLine({ ...finding, message, cure });
    else {
      out.line(
        // `unchecked` means that a setting could not be read. The padding of 9 aligns the labels.
        finding.unchecked ? { text: "unknown  ", style: "yellow" } : formatLevel(level, 9),
        { text: queue ? `${check} (${queue})` : check, style: "bold" },
        `: ${message}`,
      );
      if (cure) out.line({ text: "  cure   ", style: "cyan" }, cure);
    }
  }
}

async function connectAndDiagnose(
  session: Session,
  queues: readonly string[],
): Promise<readonly Finding[]> {
  try {
    await session.client();
  } catch (error) {
    if (exitCodeOf(error) !== EXIT.unreachable) throw error;
    // Report an unreachable broker here, because `diagnose` would wait for it again. Leave a
    // fatal error, such as a refused login, to `diagnose`, which detects it immediately.
    const { fatal, message } = error as ConnectionError;
    const cure = "Check that the broker is running, " +
      "and that the URL's host, port and TLS settings are correct.";
    if (!fatal) return [{ level: "error", check: "connection", message, cure }];
  }
  const options = { ...await session.queues(queues), signal: session.io.signal };
  return await diagnose(await session.unconnectedClient(), options);
}
