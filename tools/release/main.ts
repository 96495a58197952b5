/**
 * Prepares the files of a release, as `CONTRIBUTING.md` describes. It never commits or publishes.
 *
 * - `deno task release X.Y.Z` sets the version and dates the changelog.
 * - `--registry <repository URL>` rewrites the docs for the first publication to JSR.
 * - `--check vX.Y.Z` fails unless both steps have been done for that tag.
 * - `--tags` tags each release of the changelog, in this clone only.
 *
 * @module
 */

import { rewriteForRegistry, unpublishedPages } from "./publication.ts";
import { createTags } from "./tags.ts";
import { type FileContents, readTexts } from "./texts.ts";
import { findTagMismatches, withVersion } from "./version.ts";
import { report, root } from "../shell.ts";

const USAGE =
  "Usage: deno task release X.Y.Z | --registry <repository URL> | --check vX.Y.Z | --tags";

const [firstArg = "", optionValue = ""] = Deno.args;
const texts = readTexts();

if (Deno.args.length === 2 && firstArg === "--check") {
  const stale = unpublishedPages(texts).map((path) => `${path} is not rewritten for the registry`);
  report([...findTagMismatches(texts, optionValue), ...stale], `${optionValue} can be published`);
} else if (Deno.args.length === 2 && firstArg === "--registry") {
  writeChangedFiles(rewriteForRegistry(texts, optionValue));
} else if (Deno.args.length === 1 && firstArg === "--tags") {
  const tags = await createTags(texts.get("CHANGELOG.md")!, root);
  console.log(tags.length > 0 ? tags.join("\n") : "every release has its tag");
} else if (Deno.args.length === 1 && !firstArg.startsWith("-")) {
  writeChangedFiles(withVersion(texts, firstArg, new Date().toISOString().slice(0, 10)));
} else {
  console.error(USAGE);
  Deno.exit(2);
}

function writeChangedFiles(rewritten: FileContents): void {
  for (const [path, text] of rewritten) {
    if (text === texts.get(path)) continue;
    Deno.writeTextFileSync(root + path, text);
    console.log(path);
  }
}
