/**
 * What release 0.4.0 stored opens whole: on PostgreSQL, MariaDB, RabbitMQ, Kafka, Artemis and SQS.
 *
 * @module
 * @level long
 */

import { testStored } from "./stored.ts";

await testStored(true);
