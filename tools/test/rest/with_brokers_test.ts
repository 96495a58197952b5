/**
 * Makes `deno test -A` cover the same tests as `npm test`.
 *
 * A plain `deno test` runs the unit tests and then this file. Given permissions, it runs the rest
 * of the quick run, plus the transport suite of each broker whose URL is set. Otherwise it is
 * skipped, and its title tells the user which flag to add.
 *
 * @module
 */

const PERMISSIONS = ["read", "run", "env"] as const;

Deno.test({
  name:
    "the tests with Redis, and with each broker whose URL is set, need permissions: `deno test -A`",
  ignore: PERMISSIONS.some((name) => Deno.permissions.querySync({ name }).state !== "granted"),
  async fn(): Promise<void> {
    const { success } = await new Deno.Command(Deno.execPath(), {
      args: ["task", "test", "--quick", "deno", "bun", "node"],
      stdout: "inherit",
      stderr: "inherit",
    }).output();
    if (!success) throw new Error("Cannot pass the tests with brokers: see the output above");
  },
});
