/**
 * Checks the types of the core package against web standards alone, so that it runs on the edge.
 *
 * @module
 */

import { publishedFiles } from "../files.ts";
import { deno, packages, report } from "../shell.ts";

/** The only folder that may use the APIs of Deno, Bun and Node. */
const SERVER_ONLY = "features/process/";

const [core] = packages();
const files = publishedFiles(core!).filter((path) => !path.startsWith(SERVER_ONLY));
const { code, output } = await deno(["check", "--config", "tools/check/web.json", ...files]);
report(code === 0 ? [] : [output], `${files.length} files use only web standards`);
