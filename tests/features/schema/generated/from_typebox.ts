/**
 * Writes typebox.json. Copy this file to an empty folder, and run
 * `npm install typebox @sinclair/typebox`, then `node from_typebox.ts > typebox.json`.
 * The repository does not depend on the two packages.
 *
 * @module
 */

// deno-lint-ignore-file no-explicit-any
import { readFileSync } from "node:fs";

const PACKAGES = ["typebox", "@sinclair/typebox"];
const SENSITIVE = { "x-gdpr-sensitive": "contact" };

type BuildType = (self: unknown) => unknown;

/** @param recursive Creates a recursive type. The two packages have different APIs for this. */
function buildMessageSchema(Type: any, recursive: (build: BuildType) => unknown) {
  const email = Type.String(SENSITIVE);
  const person = Type.Intersect([Type.Object({ id: Type.Integer() }), Type.Object({ email })]);
  const nullable = (type: unknown) => Type.Optional(Type.Union([type, Type.Null()]));
  return Type.Object({
    nested: person,
    optional: nullable(email),
    optionalModel: nullable(person),
    whole: Type.Object({ line: Type.String() }, SENSITIVE),
    people: Type.Array(person),
    union: Type.Union([
      Type.Object({ kind: Type.Literal("private"), email }),
      Type.Object({ kind: Type.Literal("company"), vat: Type.String() }),
    ]),
    record: Type.Record(Type.String(), email),
    patterned: Type.Record(Type.TemplateLiteral("h${string}"), person),
    pair: Type.Tuple([Type.Integer(), email]),
    tree: recursive((self) => Type.Object({ email, boss: Type.Optional(self) })),
  });
}

const [{ Type }, { Type: SinclairType }] = await Promise.all(PACKAGES.map((name) => import(name)));
const cyclic = (build: BuildType) =>
  Type.Cyclic({ Employee: build(Type.Ref("Employee")) }, "Employee");
const modular = (build: BuildType) =>
  SinclairType.Module({ Employee: build(SinclairType.Ref("Employee")) }).Import("Employee");
const schemas = {
  "typebox": buildMessageSchema(Type, cyclic),
  "@sinclair/typebox": buildMessageSchema(SinclairType, SinclairType.Recursive),
  "@sinclair/typebox, module": buildMessageSchema(SinclairType, modular),
};
const version = PACKAGES
  .map((name) => JSON.parse(readFileSync(`node_modules/${name}/package.json`, "utf8")).version)
  .join(" and ");
console.log(JSON.stringify({ version, schemas }, null, 2));
