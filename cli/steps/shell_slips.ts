/**
 * Stops a command that changes something, if the shell seems to have changed its command line.
 *
 * @module
 */

import { parseFilter } from "@bq/core/operations";
import type { CommandUnknownOpts, Option } from "@commander-js/extra-typings";
import type { Session } from "../setup/session.ts";
import { isWindows, shellFilter, shellWord } from "../text/shell.ts";
import { UsageError } from "../terminal/exit.ts";
import { SINGLE_QUOTES } from "../terminal/selection.ts";

/** Checks the value of each option. It reads the raw words, because parsing loses their order. */
export function checkShellSlips(
  session: Session,
  command: CommandUnknownOpts,
  args: readonly string[],
): void {
  if (!command.options.some(({ long }) => long === "--dry-run")) return;
  const help = command.createHelp();
  const options = [...help.visibleOptions(command), ...help.visibleGlobalOptions(command)];
  for (let at = 0; at < args.length && args[at] !== "--"; at++) {
    const { option, attached } = optionIn(args[at]!, options);
    if (!option?.required) continue;
    const value = attached ?? args[++at] ?? "";
    if (attached === undefined && isFlag(value, options)) {
      throw new UsageError(
        `Cannot use ${option.long}: ${value} follows instead of a value. Is a variable empty? ` +
          `If that is the value, write ${option.long}=${value}`,
      );
    }
    if (option.long === "--where") checkWhere(session, value);
    else if (isWindows() && value.startsWith("'")) checkQuotes(session, option);
  }
}

/** Reads `--max`, `--max=5`, `-n`, `-n5` and `-yn5`. */
function optionIn(
  word: string,
  options: readonly Option[],
): { readonly option: Option | undefined; readonly attached: string | undefined } {
  const [, name, attached] = /^--([^=]+)(?:=(.*))?$/s.exec(word) ?? /^-y*(\w)(.+)?$/s.exec(word) ??
    [];
  const option = options.find(({ long, short }) => long === `--${name}` || short === `-${name}`);
  return { option, attached };
}

/** `-network` is a negated word of a filter, although it begins like `-n5`. */
function isFlag(word: string, options: readonly Option[]): boolean {
  const { option, attached } = optionIn(word, options);
  if (option === undefined) return false;
  return attached === undefined || word.startsWith("--") || /^-y?n\d+$/.test(word);
}

function checkWhere({ io, out }: Session, filter: string): void {
  if (/^[-!]?(age|attempts|due)$/i.test(filter) && !io.stdout.isTTY) {
    const example = shellWord(`${filter}>${/attempts/i.test(filter) ? "3" : "30d"}`);
    const search = shellFilter(filter.replace(/\w+/, '"$&"'));
    const why = `the shell may have cut it at '>'. Put it in quotes, as in ${example}. ` +
      `To search for the word, write ${search}`;
    if (/^\w/.test(filter)) throw new UsageError(`Cannot use the filter '${filter}': ${why}`);
    out.problem("warning", `The filter is only '${filter}': ${why}`);
  }
  if (parseFilter(filter).terms.some(({ operator, values }) => operator === "~" && !values[0])) {
    throw new UsageError(
      "Cannot use --where: the text after ~ is empty, so every value contains it. " +
        "Is a variable empty? To test for any value, write :* instead",
    );
  }
}

function checkQuotes({ out }: Session, { long }: Option): void {
  if (long === "--set" || long === "--header") {
    throw new UsageError(`Cannot use ${long}: ${SINGLE_QUOTES}`);
  }
  out.problem("warning", `Check ${long}: ${SINGLE_QUOTES}.`);
}
