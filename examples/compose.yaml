# The servers that the examples talk to, each on its usual port of the loopback address:
# `docker compose -f examples/compose.yaml up redis`, or any other of them.
services:
  redis:
    image: redis:8
    ports: ["127.0.0.1:6379:6379"]
    command: ["redis-server", "--appendonly", "yes"]

  postgres:
    image: postgres:17
    ports: ["127.0.0.1:5432:5432"]
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: shop

  sqs:
    image: softwaremill/elasticmq-native:1.6.14
    ports: ["127.0.0.1:9324:9324"]

  rabbitmq:
    image: rabbitmq:4
    ports: ["127.0.0.1:5672:5672"]

  # RabbitMQ has the usual port, so pass the examples artemis://guest:guest@localhost:5673.
  artemis:
    image: apache/activemq-artemis:2.41.0
    ports: ["127.0.0.1:5673:5672"]
    environment:
      ARTEMIS_USER: guest
      ARTEMIS_PASSWORD: guest

  pulsar:
    image: apachepulsar/pulsar:4.0.7
    ports: ["127.0.0.1:8080:8080"]
    command: ["bin/pulsar", "standalone"]

  kafka:
    image: apache/kafka:4.1.0
    ports: ["127.0.0.1:9092:9092"]
    environment:
      KAFKA_NODE_ID: "1"
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@localhost:9093
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_LISTENERS: PLAINTEXT://:9092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://localhost:9092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: "1"
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: "1"
      # The broker stamps records on arrival: the tiers of a retry count from there.
      KAFKA_LOG_MESSAGE_TIMESTAMP_TYPE: LogAppendTime
