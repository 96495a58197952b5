/**
 * Updates the list of commands in `docs/reference/cli.md`. Run it with `deno task doc:cli`.
 *
 * @module
 */

import { REFERENCE_PAGE, withCurrentCommands } from "./cli_commands.ts";

const page = Deno.readTextFileSync(REFERENCE_PAGE);
Deno.writeTextFileSync(REFERENCE_PAGE, withCurrentCommands(page));
