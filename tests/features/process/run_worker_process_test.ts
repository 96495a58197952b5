/**
 * Tests `runWorker()` (`features/process/run_worker.ts`) as a real process on a real Redis: its
 * signals, exit codes, threads and safety nets.
 *
 * The process is `tests/platforms/programs/run_worker.ts`, which explains its _traits_ and _steps_.
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createServer } from "node:net";
import process from "node:process";
import { BabelQueue } from "@bq/core";
import { redis } from "@bq/redis";
import * as brokers from "../../fixtures/brokers/mod.ts";
import { currentPlatform } from "../../fixtures/child.ts";
import { URN } from "../../fixtures/client.ts";
import { child, eventually, IS_SHORT_RUN, test } from "../../fixtures/harness.ts";

const platform = currentPlatform();
const OPTIONS = { ignore: await brokers.absentRedis(), sanitize: false };
let server: brokers.RunningBroker;
brokers.aroundFile(async () => {
  if (!OPTIONS.ignore) server = await brokers.startRedis();
}, () => server?.stop());

/** A queue of its own, and the process that works on it. */
class Scene {
  readonly queue = `orders-${crypto.randomUUID()}`;
  readonly client = new BabelQueue(redis(server.url), { queue: this.queue });
  output = "";
  signal: (name?: NodeJS.Signals) => void = () => {};
  exitCode: Promise<number | null> = Promise.resolve(null);

  start(traits: readonly string[] = [], url = server.url): void {
    const hasThreads = traits.includes("threads") || traits.includes("runThreads");
    // A thread reads its module from the disk.
    const permissions = ["--allow-net", "--allow-env", ...(hasThreads ? ["--allow-read"] : [])];
    const flags = platform === "deno" ? ["run", "--quiet", "--no-prompt", ...permissions] : [];
    const args = [...flags, "tests/platforms/programs/run_worker.ts", url, this.queue, ...traits];
    this.exitCode = child(platform, args, {
      timeoutMs: 90_000,
      onSpawn: (subprocess) => {
        // After `subprocess.kill`, Deno would report the signal instead of the exit code.
        this.signal = (name = "SIGTERM") => void process.kill(subprocess.pid!, name);
        subprocess.on("exit", () => this.signal = () => {});
        subprocess.stdout.on("data", (text) => this.output += text);
        subprocess.stderr.on("data", (text) => this.output += text);
      },
    }).then(({ code }) => code);
  }

  count(text: string): number {
    return this.output.split(text).length - 1;
  }

  async waitFor(text: string, times = 1): Promise<void> {
    await eventually(() => assert.ok(this.count(text) >= times, `no '${text}' in ${this.output}`));
  }

  get steps(): string[] {
    return this.output.match(/(?<=^step:).*/gm) ?? [];
  }

  get errorLines(): string[] {
    return this.output.match(/^error: .*/gm) ?? [];
  }

  async probe(path: string): Promise<number> {
    await this.waitFor("probes on");
    const response = await fetch(/probes on (\S+)/.exec(this.output)![1] + path);
    await response.text();
    return response.status;
  }

  /** Sends the signal until the process ends, because it ignores one that follows too soon. */
  async signalUntil(text: string): Promise<void> {
    await eventually(async () => {
      this.signal();
      await eventually(() => this.count(text) > 0, { timeoutMs: 3_500 });
    });
  }

  async assertExits(code: number): Promise<void> {
    assert.equal(await this.exitCode, code, this.output);
  }

  async waiting(): Promise<number> {
    return (await this.client.size()).ready;
  }
}

function sceneTest(name: string, body: (scene: Scene) => Promise<void>): void {
  test(name, async () => {
    const scene = new Scene();
    try {
      await body(scene);
    } finally {
      scene.signal("SIGKILL");
      await Promise.all([scene.exitCode, scene.client.close()]);
    }
  }, OPTIONS);
}

sceneTest("after SIGTERM, /ready fails and each part stops in order", async (scene) => {
  await scene.client.publish(URN, { kind: "gated" });
  scene.start();
  await scene.waitFor("step:started");
  assert.equal(await scene.probe("/ready"), 200);
  assert.equal(await scene.probe("/metrics"), 200);

  scene.signal();
  await eventually(async () => await scene.probe("/ready") === 503);
  assert.equal(await scene.probe("/live"), 200);
  await scene.client.publish(URN, {}, { queue: `${scene.queue}-gate` });

  await scene.assertExits(0);
  assert.deepEqual(scene.steps, [
    "started",
    "finished",
    "service, client idle",
    "cleanup, client closed",
  ]);
  assert.equal(await scene.waiting(), 0);
  assert.match(scene.output, /^BabelQueue worker: redis at 127\.0\.0\.1:\d+/m);
  assert.equal(scene.count("BabelQueue started"), 1);
  assert.equal(scene.count("is still running"), 0);
});

sceneTest("a worker that starts during an outage serves its probes, and waits", async (scene) => {
  const proxy = await brokers.startProxy(server.port);
  try {
    proxy.refuse();
    await scene.client.publish(URN, {});
    scene.start([], `redis://127.0.0.1:${proxy.port}`);
    await scene.waitFor("BabelQueue disconnected");
    assert.equal(await scene.probe("/ready"), 503);
    assert.equal(await scene.probe("/live"), 200);

    proxy.resume();
    await scene.waitFor("step:finished");
    scene.signal("SIGINT");
    await scene.assertExits(0);
  } finally {
    await proxy.close();
  }
});

for (const traits of [[], ["threads"]]) {
  const where = traits.length > 0 ? "on threads" : "without threads";

  sceneTest(`${where}, a second signal requeues a handler that ignores it`, async (scene) => {
    await scene.client.publish(URN, { kind: "endless" });
    scene.start(traits);
    await scene.waitFor("step:started");
    scene.signal();
    await eventually(async () => await scene.probe("/ready") === 503);

    await scene.signalUntil("step:service");

    await scene.assertExits(0);
    assert.equal(await scene.waiting(), 1);
    assert.equal(scene.steps.at(-1), "cleanup, client closed");
    // The handler's timer keeps only its own thread alive.
    assert.equal(scene.count("is still running"), traits.length > 0 ? 0 : 1);
  });

  sceneTest(`${where}, a wrong password exits with 1, and is not shown`, async (scene) => {
    scene.start(traits, server.url.replace("//", "//nobody:hidden-word@"));

    await scene.assertExits(1);
    assert.equal(scene.errorLines.length, 1, scene.output);
    assert.match(scene.errorLines[0]!, /WRONGPASS/);
    assert.equal(scene.count("hidden-word"), 0);
    assert.equal(scene.steps.at(-1), "cleanup, client closed");
  });
}

sceneTest(
  "a port in use consumes nothing, and exits with 1 even if it is caught",
  async (scene) => {
    const other = createServer().listen(0, "127.0.0.1");
    await once(other, "listening");
    await scene.client.publish(URN, {});

    scene.start([`port=${(other.address() as AddressInfo).port}`, "catch"]);

    await scene.assertExits(1).finally(() => other.close());
    assert.deepEqual(scene.steps, ["cleanup, client closed", "caught invalid_option"]);
    assert.equal(await scene.waiting(), 1);
  },
);

sceneTest("a service that fails stops the worker, and exits with 1", async (scene) => {
  scene.start(["service=failing", "timer"]);

  await scene.assertExits(1);
  assert.deepEqual(scene.errorLines, ["error: Error: no certificate"]);
  assert.deepEqual(scene.steps, ["cleanup, client closed"]);
});

sceneTest("an open timer gives a warning, and an exit with the current code", async (scene) => {
  scene.start(["service=failing", "catch", "timer"]);

  await scene.assertExits(1);
  assert.equal(scene.count("is still running"), 1);
  assert.deepEqual(scene.errorLines, []);
});

sceneTest("a service that ignores a stop exits with 1 after the timeout", async (scene) => {
  scene.start(["service=stuck", "timeout=100"]);
  await scene.waitFor("BabelQueue started");

  scene.signal();

  await scene.assertExits(1);
  // The deadline is `shutdownTimeoutMs` plus 10 s.
  assert.match(scene.errorLines.join(), /^error: .* not finished 10100 ms after the stop$/);
});

sceneTest("a service that ignores a forced stop exits with 1 after 5 s", async (scene) => {
  await scene.client.publish(URN, { kind: "endless" });
  scene.start(["service=stuck"]);
  await scene.waitFor("step:started");
  scene.signal();
  await eventually(async () => await scene.probe("/ready") === 503);

  await scene.signalUntil("BabelQueue stopped");

  await scene.assertExits(1);
  assert.match(scene.errorLines.join(), /^error: .* not finished 5000 ms after the forced stop$/);
});

for (
  const [kind, message] of [["crashing", "a stray callback"], ["rejecting", "a stray promise"]]
) {
  sceneTest(`${message} exits immediately with 1, without its properties`, async (scene) => {
    await scene.client.publish(URN, { kind });
    scene.start();

    await scene.assertExits(1);
    assert.deepEqual(scene.errorLines, [`error: Error: ${message}`]);
    assert.equal(scene.count("hidden-word"), 0);
    assert.equal(scene.count("step:cleanup"), 0);
  });
}

sceneTest("the application's own listener keeps deciding about uncaught errors", async (scene) => {
  await scene.client.publish(URN, { kind: "crashing" });
  scene.start(["listener"]);
  await scene.waitFor("step:own listener");

  scene.signal();

  await scene.assertExits(0);
  assert.deepEqual(scene.errorLines, []);
});

// Bun and Node do not report an uncaught error as an `error` event.
if (platform === "deno") {
  sceneTest("an `error` listener that prevents the default keeps the process", async (scene) => {
    await scene.client.publish(URN, { kind: "crashing" });
    scene.start(["errorEvent=prevent"]);
    await scene.waitFor("step:error reported");
    assert.deepEqual(scene.errorLines, []);

    // That listener does not receive a rejection, which therefore still ends the process.
    await scene.client.publish(URN, { kind: "rejecting" });
    await scene.assertExits(1);
    assert.deepEqual(scene.errorLines, ["error: Error: a stray promise"]);
  });

  sceneTest("an `error` listener that only observes does not prevent the exit", async (scene) => {
    await scene.client.publish(URN, { kind: "crashing" });
    scene.start(["errorEvent=observe"]);

    await scene.assertExits(1);
    assert.deepEqual(scene.errorLines, ["error: Error: a stray callback"]);
    assert.equal(scene.count("hidden-word"), 0);
  });
}

sceneTest("the end of one runWorker does not end the process under another", async (scene) => {
  await scene.client.publish(URN, {}, { queue: `${scene.queue}-other` });
  scene.start(["second"]);
  await scene.waitFor("step:other worker ended");

  // Outlast the 5 s after which a finished process is ended.
  await new Promise((resolve) => setTimeout(resolve, 6_000));

  assert.equal(await scene.probe("/ready"), 200);
  scene.signal();
  await scene.assertExits(0);
});

sceneTest("with threads, the probes and services stay on the main thread", async (scene) => {
  await scene.client.publish(URN, {});
  scene.start(["threads"]);
  await scene.waitFor("step:finished");
  await eventually(async () => await scene.probe("/ready") === 200);

  scene.signal();

  await scene.assertExits(0);
  assert.equal(scene.count("probes on"), 1);
  assert.equal(scene.count("step:service"), 1);
  assert.equal(scene.count("BabelQueue started"), 2);
  assert.equal(scene.count("step:cleanup"), 3);
});

sceneTest("with onEvent, a thread's crash goes there, and nothing is printed", async (scene) => {
  scene.start(["threads", "onEvent"]);
  await scene.waitFor("event:started", 2);
  await scene.client.publish(URN, { kind: "crashing" });
  await scene.waitFor("event:started", 3);

  scene.signal("SIGINT");

  await scene.assertExits(0);
  assert.notEqual(scene.count("event:threadDied"), 0);
  assert.deepEqual(
    scene.output.trim().split("\n").filter((line) => !/^(event|step):/.test(line)),
    [],
  );
});

sceneTest("threads that never call runWorker() are a fatal error", async (scene) => {
  scene.start(["threads", "mainOnly"]);

  await scene.assertExits(1);
  assert.match(scene.errorLines.join(), /a thread did not call runWorker\(\).*import\.meta\.main/);
});

// The parent waits 30 s for a late call of `runWorker`.
if (!IS_SHORT_RUN) {
  sceneTest(
    "threads that stay alive but never call runWorker() are a fatal error",
    async (scene) => {
      scene.start(["threads", "mainOnly", "timer"]);

      await scene.assertExits(1);
      assert.match(scene.errorLines.join(), /a thread did not call runWorker\(\)/);
    },
  );
}

sceneTest("under the application's own runThreads, the services still run", async (scene) => {
  await scene.client.publish(URN, {});
  scene.start(["runThreads"]);
  await scene.waitFor("step:finished");

  scene.signal();

  await scene.assertExits(0);
  assert.equal(scene.count("step:service"), 1);
});

sceneTest("under the application's own runThreads, 'threads' is refused", async (scene) => {
  scene.start(["runThreads", "threads"]);

  await scene.assertExits(1);
  assert.match(scene.output, /already runs under runThreads\(\), so omit 'threads'/);
});
