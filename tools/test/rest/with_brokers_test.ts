/**
 * The last file of a plain `deno test`. With permissions it runs the rest of the quick run, and the suite of
 * each broker whose URL is set. Without them it names the flag.
 *
 * @module
 */

const NEEDED = ["read", "run", "env"] as const;

Deno.test({
  name:
    "the tests with Redis, and with each broker whose URL is set, need permissions: `deno test -A`",
  ignore: NEEDED.some((name) => Deno.permissions.querySync({ name }).state !== "granted"),
  async fn(): Promise<void> {
    const { success } = await new Deno.Command(Deno.execPath(), {
      args: ["task", "test", "--quick", "deno", "bun", "node22"],
      stdout: "inherit",
      stderr: "inherit",
    }).output();
    if (!success) throw new Error("Cannot pass the tests with brokers: see the output above");
  },
});
