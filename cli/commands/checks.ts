/**
 * The commands that give a verdict: `check` on envelopes, and `doctor` on a broker.
 *
 * @module
 */

import { checkEnvelope, diagnose } from "@bq/core/operations";
import { type ConnectionError, type Finding, fromBase64 } from "@bq/core/transport";
import type { CommandUnknownOpts } from "@commander-js/extra-typings";
import { examples } from "../terminal/arguments.ts";
import { EXIT, exitCodeOf, UsageError } from "../terminal/exit.ts";
import { refusal } from "../files/files.ts";
import { valuesOf } from "../files/json_values.ts";
import type { Part } from "../terminal/output.ts";
import type { Session } from "../setup/session.ts";
import { counted, number } from "../text/words.ts";

const STYLES = { ok: "green", warning: "yellow", error: "red" } as const;

function label(level: Finding["level"], width = 0): Part {
  return { text: level.padEnd(width), style: STYLES[level] };
}

/** Adds the commands. */
export function addChecks(program: CommandUnknownOpts, session: Session): void {
  program.command("check")
    .description("validate envelopes and show the rules that they break; needs no broker")
    .argument("[files...]", "JSON, NDJSON or an export; default: standard input")
    .addHelpText("after", examples("bq check message.json", "./producer | bq check --json"))
    .action(async (files) => {
      if (files.length === 0 && session.io.stdin.isTTY) {
        throw new UsageError("Cannot check envelopes: name a file, or pipe them in");
      }
      await check(session, files.length === 0 ? ["-"] : files);
    });

  program.command("doctor")
    .description("find problems that can lose or stall messages, and show how to fix them")
    .argument("[queues...]", "default: those of the config, or all that the broker lists")
    .addHelpText("after", examples("bq doctor", "bq doctor orders mail --json"))
    .action((named) => doctor(session, named));
}

async function check(session: Session, files: readonly string[]): Promise<void> {
  const { out, io } = session;
  let [total, invalid] = [0, 0];
  for (const file of files) {
    const before = total;
    for await (const { line, text } of valuesOf(io, file)) {
      const problems = checkEnvelope(bodyOf(text));
      const valid = problems.every(({ level }) => level !== "error");
      total++;
      if (!valid) invalid++;
      if (out.json) out.value({ file, line, valid, problems });
      else {
        for (const { rule, level, message } of problems) {
          out.line(
            `${file === "-" ? "stdin" : file}:${line}: `,
            label(level),
            ` ${rule}: ${message}`,
          );
        }
      }
      // The exit code is the verdict, so it reads on when nobody reads its output.
      await out.ready();
    }
    if (total === before) refusal(file)("it holds no envelope");
  }
  const verdict = `${counted(total, "envelope")}: ${number(total - invalid)} valid, ${
    number(invalid)
  } invalid.`;
  if (out.json) out.note(verdict);
  else out.line(verdict);
  if (invalid > 0) session.exitCode = EXIT.failed;
}

/** The body in a line of an export. Any other text is the envelope itself. */
function bodyOf(text: string): string | Uint8Array {
  if (!text.includes('"body')) return text;
  try {
    const { queue, job, body, bodyBase64 } = JSON.parse(text);
    if (typeof queue !== "string" || job !== undefined) return text;
    return typeof body === "string" ? body : fromBase64(bodyBase64) ?? text;
  } catch {
    return text;
  }
}

async function doctor(session: Session, named: readonly string[]): Promise<void> {
  const { out, io: { signal } } = session;
  session.guessCompanion();
  const findings = await findingsOf(session, named);
  const errors = findings.filter(({ level }) => level === "error");
  const down = errors.some(({ check }) => check === "connection" || check === "login");
  if (errors.length > 0) session.exitCode = down ? EXIT.unreachable : EXIT.failed;
  signal.throwIfAborted();
  for (const finding of findings) {
    const { level, check, queue } = finding;
    const message = out.redact(finding.message);
    const cure = finding.cure && out.redact(finding.cure);
    if (out.json) out.value({ ...finding, message, cure });
    else {
      out.line(
        finding.unchecked ? { text: "unknown  ", style: "yellow" } : label(level, 9),
        { text: queue ? `${check} (${queue})` : check, style: "bold" },
        `: ${message}`,
      );
      if (cure) out.line({ text: "  cure   ", style: "cyan" }, cure);
    }
  }
}

async function findingsOf(session: Session, named: readonly string[]): Promise<readonly Finding[]> {
  try {
    await session.client();
  } catch (error) {
    if (exitCodeOf(error) !== EXIT.unreachable) throw error;
    // The operation would wait for a broker that is down once more. It knows a refused login at once.
    const { fatal, message } = error as ConnectionError;
    const cure = "Check that the broker runs, and the host, port and TLS settings of the URL.";
    if (!fatal) return [{ level: "error", check: "connection", message, cure }];
  }
  const options = { ...await session.queues(named), signal: session.io.signal };
  return await diagnose(await session.unconnectedClient(), options);
}
