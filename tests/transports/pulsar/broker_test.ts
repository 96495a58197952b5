/**
 * Runs the tests of `transports/pulsar/` that need only a running broker. They share one broker,
 * because Pulsar is slow to start. Each file in `cases/` can also run on its own.
 *
 * @module
 * @level short
 * @slow
 */

import "./cases/contract.ts";
import "./cases/subscription_types.ts";
import "./cases/failing_messages.ts";
import "./cases/prefetch.ts";
import "./cases/window.ts";
import "./cases/crashes.ts";
import "./cases/topics.ts";
import "./cases/deleted_partitions.ts";
import "./cases/topic_policies.ts";
import "./cases/expiry.ts";
import "./cases/fan_out.ts";
import "./cases/operations.ts";
import "./cases/sockets.ts";
import "./cases/hosts.ts";
import "./cases/foreign_publishers.ts";
import "./cases/foreign_messages.ts";
import "./cases/key_shared_faults.ts";
import "./cases/interop_python.ts";
import "./cases/programs.ts";
