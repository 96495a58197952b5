# The servers of the tests, for a machine that has Docker:
#
#   docker compose up --wait && env $(cat tests/fixtures/brokers/compose.env) npm test -- --short
#
# This file was validated with `docker compose config`. It has not been run.
# The settings follow the launchers in tests/fixtures/brokers/.
name: bq-tests

x-patience: &patience
  interval: 5s
  retries: 36

services:
  redis:
    image: redis:8.8
    ports: ["127.0.0.1:6379:6379"]

  valkey:
    image: valkey/valkey:9.1
    ports: ["127.0.0.1:6380:6379"]

  rabbitmq:
    image: rabbitmq:4.2
    user: rabbitmq
    ports: ["127.0.0.1:5672:5672"]
    healthcheck:
      <<: *patience
      test: rabbitmq-diagnostics -q check_port_listener 5672

  kafka:
    image: apache/kafka:4.4.0
    ports: ["127.0.0.1:9092:9092"]
    environment:
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@127.0.0.1:9093
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_LISTENERS: PLAINTEXT://:9092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://127.0.0.1:9092
      KAFKA_AUTO_CREATE_TOPICS_ENABLE: "false"
      KAFKA_NUM_PARTITIONS: 3
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_REPLICATION_FACTOR: 1
      KAFKA_TRANSACTION_STATE_LOG_MIN_ISR: 1
      KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS: 0
      KAFKA_GROUP_MIN_SESSION_TIMEOUT_MS: 1000
    healthcheck:
      <<: *patience
      test: /opt/kafka/bin/kafka-topics.sh --bootstrap-server 127.0.0.1:9092 --list

  artemis:
    image: apache/artemis:2.55.0
    ports: ["127.0.0.1:61616:61616"]
    environment:
      ANONYMOUS_LOGIN: "true"
    configs:
      - source: artemis
        target: /var/lib/artemis-instance/etc-override/broker.xml
    healthcheck:
      <<: *patience
      test: ["CMD", "bash", "-c", "</dev/tcp/127.0.0.1/61616"]

  pulsar:
    image: apachepulsar/pulsar:4.0.7
    ports: ["127.0.0.1:8080:8080", "127.0.0.1:6650:6650"]
    command:
      - sh
      - -c
      - |
          bin/apply-config-from-env.py conf/standalone.conf
          exec bin/pulsar standalone --no-functions-worker --no-stream-storage
    environment:
      PULSAR_PREFIX_advertisedAddress: 127.0.0.1
      PULSAR_PREFIX_webSocketServiceEnabled: "true"
      PULSAR_PREFIX_maxMessageSize: 1048576
      PULSAR_PREFIX_brokerDeleteInactiveTopicsEnabled: "false"
      PULSAR_PREFIX_delayedDeliveryTickTimeMillis: 50
      PULSAR_PREFIX_isDelayedDeliveryDeliverAtTimeStrict: "true"
    healthcheck:
      <<: *patience
      test: bin/pulsar-admin topics list public/default

  elasticmq:
    image: softwaremill/elasticmq-native:1.6.14
    ports: ["127.0.0.1:9324:9324"]
    configs:
      - source: elasticmq
        target: /opt/elasticmq.conf

  postgres:
    image: postgres:15
    command: -c fsync=off -c max_connections=200
    ports: ["127.0.0.1:5432:5432"]
    environment:
      POSTGRES_USER: test
      POSTGRES_HOST_AUTH_METHOD: trust
      POSTGRES_INITDB_ARGS: -E UTF8 --locale=C
    healthcheck:
      <<: *patience
      test: pg_isready -h 127.0.0.1 -U test

  mysql:
    image: mysql:8.4
    command: --skip-log-bin --max-connections=200
    ports: ["127.0.0.1:3306:3306"]
    environment:
      MYSQL_ALLOW_EMPTY_PASSWORD: "yes"
      MYSQL_DATABASE: bq
    healthcheck:
      <<: *patience
      test: mysqladmin -h 127.0.0.1 ping

  mariadb:
    image: mariadb:10.11
    command: --max-connections=200
    ports: ["127.0.0.1:3307:3306"]
    environment:
      MARIADB_ALLOW_EMPTY_ROOT_PASSWORD: "yes"
      MARIADB_DATABASE: bq
    healthcheck:
      <<: *patience
      test: mariadb-admin -h 127.0.0.1 ping

configs:
  elasticmq:
    content: |
      include classpath("application.conf")
      node-address.host = "127.0.0.1"
      aws { region = us-east-1, accountId = "000000000000" }

  artemis:
    content: |
      <configuration xmlns="urn:activemq">
        <core xmlns="urn:activemq:core">
          <name>bq</name>
          <journal-type>NIO</journal-type>
          <max-disk-usage>-1</max-disk-usage>
          <acceptors>
            <acceptor name="open">tcp://0.0.0.0:61616?protocols=AMQP,CORE;anycastPrefix=queue://;multicastPrefix=topic://</acceptor>
          </acceptors>
          <security-settings>
            <security-setting match="#">
              <permission type="createAddress" roles="amq"/>
              <permission type="deleteAddress" roles="amq"/>
              <permission type="createDurableQueue" roles="amq"/>
              <permission type="deleteDurableQueue" roles="amq"/>
              <permission type="createNonDurableQueue" roles="amq"/>
              <permission type="deleteNonDurableQueue" roles="amq"/>
              <permission type="send" roles="amq"/>
              <permission type="consume" roles="amq"/>
              <permission type="browse" roles="amq"/>
              <permission type="manage" roles="amq"/>
            </security-setting>
            <security-setting match="forbidden.#">
              <permission type="browse" roles="amq"/>
            </security-setting>
          </security-settings>
          <address-settings>
            <address-setting match="#">
              <dead-letter-address>DLA</dead-letter-address>
              <max-delivery-attempts>-1</max-delivery-attempts>
              <default-address-routing-type>ANYCAST</default-address-routing-type>
              <default-queue-routing-type>ANYCAST</default-queue-routing-type>
              <auto-delete-addresses>false</auto-delete-addresses>
              <auto-delete-queues>false</auto-delete-queues>
            </address-setting>
            <address-setting match="full.#">
              <max-size-messages>3</max-size-messages>
              <address-full-policy>FAIL</address-full-policy>
            </address-setting>
          </address-settings>
          <addresses>
            <address name="DLA"><anycast><queue name="DLA"/></anycast></address>
          </addresses>
        </core>
      </configuration>
