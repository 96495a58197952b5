/**
 * The last file of a plain `deno test`. It names the flag that gives the tests with brokers, and
 * runs them when that flag is there.
 *
 * @module
 */

const NEEDED = ["read", "run", "env"] as const;

Deno.test({
  name: "the rest of the tests, with brokers, needs permissions: `deno test -A`",
  ignore: NEEDED.some((name) => Deno.permissions.querySync({ name }).state !== "granted"),
  async fn(): Promise<void> {
    const { success } = await new Deno.Command(Deno.execPath(), {
      args: ["task", "test", "--short", "deno", "doc", "bun", "node22"],
      stdout: "inherit",
      stderr: "inherit",
    }).output();
    if (!success) throw new Error("Cannot pass the tests with brokers: see the output above");
  },
});
