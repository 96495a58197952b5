/**
 * Prepares the files of a release, as `CONTRIBUTING.md` describes. It neither commits nor publishes.
 *
 * @module
 */

import { forRegistry, unpublishedPages } from "./publication.ts";
import { readTexts, type Texts } from "./texts.ts";
import { faultsOfTag, withVersion } from "./version.ts";
import { report, root } from "../shell.ts";

const USAGE = "Usage: deno task release X.Y.Z | --registry <repository URL> | --check vX.Y.Z";

const [first = "", value = ""] = Deno.args;
const texts = readTexts();

if (Deno.args.length === 2 && first === "--check") {
  const stale = unpublishedPages(texts).map((path) => `${path} is not rewritten for the registry`);
  report([...faultsOfTag(texts, value), ...stale], `${value} can be published`);
} else if (Deno.args.length === 2 && first === "--registry") {
  write(forRegistry(texts, value));
} else if (Deno.args.length === 1 && !first.startsWith("-")) {
  write(withVersion(texts, first, new Date().toISOString().slice(0, 10)));
} else {
  console.error(USAGE);
  Deno.exit(2);
}

function write(rewritten: Texts): void {
  for (const [path, text] of rewritten) {
    if (text === texts.get(path)) continue;
    Deno.writeTextFileSync(root + path, text);
    console.log(path);
  }
}
