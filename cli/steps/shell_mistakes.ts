/**
 * Catches shell mistakes before a command changes data. `run.ts` calls it before every command.
 *
 * - An empty variable makes an option swallow the next flag: `--where $FILTER --dry-run`.
 * - An unquoted `>` truncates a filter and redirects the output: `--where age>30d`.
 * - cmd.exe passes single quotes on as part of the value.
 *
 * @module
 */

import { parseFilter } from "@bq/core/operations";
import type { CommandUnknownOpts, Option } from "@commander-js/extra-typings";
import type { Session } from "../setup/session.ts";
import { isWindows, shellFilter, shellWord } from "../text/shell.ts";
import { UsageError } from "../terminal/exit.ts";
import { SINGLE_QUOTES } from "../terminal/selection.ts";

/**
 * Throws or warns if an option's value seems to have been mangled by the shell. It reads the raw
 * arguments, because parsing loses their order.
 */
export function checkShellMistakes(
  session: Session,
  command: CommandUnknownOpts,
  args: readonly string[],
): void {
  // Check only commands that change data, which are recognised by their `--dry-run` option.
  if (!command.options.some(({ long }) => long === "--dry-run")) return;
  const help = command.createHelp();
  const options = [...help.visibleOptions(command), ...help.visibleGlobalOptions(command)];
  for (let index = 0; index < args.length && args[index] !== "--"; index++) {
    const { option, attached } = parseOption(args[index]!, options);
    // In Commander, `required` means that the option takes a value.
    if (!option?.required) continue;
    if (attached === undefined) index++;
    const value = attached ?? args[index] ?? "";
    if (attached === undefined && isFlag(value, options)) {
      throw new UsageError(
        `Cannot use ${option.long}: expected a value, but got the option ${value}. ` +
          `Is a shell variable empty? If ${value} really is the value, ` +
          `write ${option.long}=${value}`,
      );
    }
    if (option.long === "--where") checkFilterIsIntact(session, value);
    else if (isWindows() && value.startsWith("'")) reportSingleQuotes(session, option);
  }
}

/**
 * Finds the option in an argument such as `--max`, `--max=5`, `-n`, `-n5` or `-yn5`, skipping any
 * leading `-y` (`--yes`). `attached` is the option's value, if the same argument contains it.
 */
function parseOption(
  arg: string,
  options: readonly Option[],
): { readonly option: Option | undefined; readonly attached: string | undefined } {
  const [, name, attached] = /^--([^=]+)(?:=(.*))?$/s.exec(arg) ?? /^-y*(\w)(.+)?$/s.exec(arg) ??
    [];
  const option = options.find(({ long, short }) => long === `--${name}` || short === `-${name}`);
  return { option, attached };
}

/**
 * Returns true if the argument is an option. A negated filter word such as `-network` would parse
 * as `-n` with a value, so among short options with a value, only `-n` with digits counts.
 */
function isFlag(arg: string, options: readonly Option[]): boolean {
  const { option, attached } = parseOption(arg, options);
  if (option === undefined) return false;
  return attached === undefined || arg.startsWith("--") || /^-y?n\d+$/.test(arg);
}

function checkFilterIsIntact({ io, out }: Session, filter: string): void {
  // A bare field name with redirected output suggests that the shell took `>30d` as a redirect.
  if (/^[-!]?(age|attempts|due)$/i.test(filter) && !io.stdout.isTTY) {
    const example = shellWord(`${filter}>${/attempts/i.test(filter) ? "3" : "30d"}`);
    const wordSearchExample = shellFilter(filter.replace(/\w+/, '"$&"'));
    const advice = "the shell may have treated '>' as a redirect and dropped the rest of the " +
      `filter. To prevent that, quote the filter, as in ${example}. If you meant to search for ` +
      `this word, write ${wordSearchExample}`;
    // A negated name, which starts with `-` or `!`, only gets a warning.
    if (/^\w/.test(filter)) throw new UsageError(`Cannot use the filter '${filter}': ${advice}`);
    out.problem("warning", `The filter arrived as just '${filter}': ${advice}`);
  }
  if (parseFilter(filter).terms.some(({ operator, values }) => operator === "~" && !values[0])) {
    throw new UsageError(
      "Cannot use --where: the text after ~ is empty, so it matches every value. " +
        "Is a shell variable empty? To match any value, write :* instead",
    );
  }
}

/** Refuses leftover quotes in `--set` and `--header`, and only warns for other options. */
function reportSingleQuotes({ out }: Session, { long }: Option): void {
  if (long === "--set" || long === "--header") {
    throw new UsageError(`Cannot use ${long}: ${SINGLE_QUOTES}`);
  }
  out.problem("warning", `Check ${long}: ${SINGLE_QUOTES}.`);
}
