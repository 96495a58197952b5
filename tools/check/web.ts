/**
 * `deno task check:web`: type-checks the core package with only web-standard globals, to ensure
 * that it runs on edge platforms.
 *
 * @module
 */

import { publishedFiles } from "../files.ts";
import { deno, packages, report } from "../shell.ts";

/** The only folder that may use the APIs of Deno, Bun and Node. */
const SERVER_ONLY_FOLDER = "features/process/";

const [corePackage] = packages();
const files = publishedFiles(corePackage!).filter((path) => !path.startsWith(SERVER_ONLY_FOLDER));
const { code, output } = await deno(["check", "--config", "tools/check/web.json", ...files]);
report(code === 0 ? [] : [output], `${files.length} files use only web standards`);
