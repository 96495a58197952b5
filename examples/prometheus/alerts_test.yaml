# promtool test rules examples/prometheus/alerts_test.yaml
rule_files: [alerts.yaml]
tests:
  - name: all handlers hang
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x30
      - series: bq_in_flight{instance="a",queue="orders"}
        values: 1x30
      - series: bq_stalled_seconds{instance="a",queue="orders",reason="handlersBusy"}
        values: _ 60+60x29
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="QueueStalled",queue="orders",reason="handlersBusy"}'
            value: 1

  - name: all workers of one queue die while others live
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x30
      - series: bq_in_flight{instance="a",queue="orders"}
        values: 1x30
      - series: bq_ok{instance="b"}
        values: 1x5 stale
      - series: bq_in_flight{instance="b",queue="mail"}
        values: 1x5 stale
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{alertname="QueueHasNoWorker",queue="mail"}'
            value: 1

  - name: the only worker of a queue fails, and its process lives
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x30
      - series: bq_in_flight{instance="a",queue="orders"}
        values: 1x30
      - series: bq_ok{instance="b"}
        values: 1x5 0x25
      - series: bq_in_flight{instance="b",queue="mail"}
        values: 1x30
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{alertname="QueueHasNoWorker",queue="mail"}'
            value: 1

  - name: timers are overdue
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x30
      - series: bq_in_flight{instance="a",queue="orders"}
        values: 1x30
      - series: bq_timer_overdue_seconds{instance="a",queue="orders"}
        values: 0+60x10 0x20
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="TimersOverdue",queue="orders"}'
            value: 1
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []

  - name: a schedule is late
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x30
      - series: bq_in_flight{instance="a",queue="orders"}
        values: 1x30
      - series: bq_schedule_late_seconds{instance="a",queue="orders"}
        values: 0+60x10 0x20
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="ScheduleLate",queue="orders"}'
            value: 1
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []

  - name: a message is dead-lettered
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x30
      - series: bq_in_flight{instance="a",queue="orders"}
        values: 1x30
      - series: bq_settlements_total{instance="a",queue="orders",settlement="deadLettered"}
        values: 0x5 1x25
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="MessagesGivenUp",queue="orders"}'
            value: 1

  - name: a backlog grows
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x30
      - series: bq_in_flight{instance="a",queue="orders"}
        values: 1x30
      - series: bq_queue_depth{instance="a",queue="orders",state="ready"}
        values: 1000+100x30
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="QueueFallsBehind",queue="orders"}'
            value: 1

  - name: a backlog on Service Bus is larger than its count
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x30
      - series: bq_in_flight{instance="a",queue="orders"}
        values: 1x30
      - series: bq_queue_depth{instance="a",queue="orders",state="ready"}
        values: 1001x30
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="QueueFallsBehind",queue="orders"}'
            value: 1

  - name: no worker ever connects
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 0x30
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="NoWorkerWorks"}'
            value: 1

  - name: a deploy, a manual pause, a full shared cap and a wait for a higher queue raise nothing
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x30
      - series: bq_in_flight{instance="a",queue="orders"}
        values: 1x30
      - series: bq_stalled_seconds{instance="a",queue="orders",reason="manual"}
        values: 60+60x30
      - series: bq_stalled_seconds{instance="a",queue="orders",reason="sharedConcurrency"}
        values: 60+60x30
      - series: bq_stalled_seconds{instance="a",queue="orders",reason="priority"}
        values: 60+60x30
      - series: bq_ok{instance="old"}
        values: 1x5 stale
      - series: bq_in_flight{instance="old",queue="mail"}
        values: 1x5 stale
      - series: bq_ok{instance="new"}
        values: _x8 1x22
      - series: bq_in_flight{instance="new",queue="mail"}
        values: _x8 1x22
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples: []
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []

  - name: a queue whose handlers fail raises an alert, and a few retries do not
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x30
      - series: bq_deliveries_total{queue="mail",outcome="failed"}
        values: 0+20x30
      - series: bq_deliveries_total{queue="orders",outcome="failed"}
        values: 0+20x30
      - series: bq_deliveries_total{queue="orders",outcome="handled"}
        values: 0+1000x30
      - series: bq_deliveries_total{queue="quiet",outcome="failed"}
        values: 0+1x30
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - labels: '{alertname="QueueFailing",queue="mail"}'
            value: 1

  - name: the broker keeps refusing one queue's dead letters, and refuses another's once
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x30
      - series: bq_problems_total{queue="mail",problem="writeFailed"}
        values: 0+1x30
      - series: bq_problems_total{queue="orders",problem="writeFailed"}
        values: 0x10 1x20
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples:
          - labels: '{alertname="WritesRefused",queue="mail"}'
            value: 1

  - name: messages wait in a small queue, but not in one that others keep up with, or that is paused
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x70
      - series: bq_backlog_age_seconds{instance="a",queue="slow"}
        values: 0+60x70
      - series: bq_queue_depth{instance="a",queue="slow",state="ready"}
        values: 100x70
      - series: bq_deliveries_total{instance="a",queue="slow",outcome="handled"}
        values: 0+2x70
      - series: bq_backlog_age_seconds{instance="a",queue="untouched"}
        values: 0+60x70
      - series: bq_queue_depth{instance="a",queue="untouched",state="ready"}
        values: 100x70
      - series: bq_backlog_age_seconds{instance="a",queue="shared"}
        values: 0+60x70
      - series: bq_queue_depth{instance="a",queue="shared",state="ready"}
        values: 100x70
      - series: bq_deliveries_total{instance="a",queue="shared",outcome="handled"}
        values: 0+2x70
      - series: bq_deliveries_total{instance="b",queue="shared",outcome="handled"}
        values: 0+200x70
      - series: bq_backlog_age_seconds{instance="a",queue="paused"}
        values: 0+60x70
      - series: bq_queue_depth{instance="a",queue="paused",state="ready"}
        values: 100x70
      - series: bq_paused{instance="a",queue="paused",reason="manual"}
        values: 1x70
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 22m
        exp_samples:
          - labels: '{alertname="MessagesWaitTooLong",queue="slow"}'
            value: 1
          - labels: '{alertname="MessagesWaitTooLong",queue="untouched"}'
            value: 1

  - name: a URN is released forever, another only during a deploy, and a third is deleted on purpose
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x70
      - series: bq_deliveries_total{instance="a",queue="orders",outcome="unknown_urn"}
        values: 0+2x70
      - series: bq_deliveries_total{instance="a",queue="mail",outcome="unknown_urn"}
        values: 0+50x15 750x55
      - series: bq_deliveries_total{instance="a",queue="events",outcome="unknown_urn"}
        values: 0+50x70
      - series: bq_settlements_total{instance="a",queue="orders",settlement="released"}
        values: 0+2x70
      - series: bq_settlements_total{instance="a",queue="mail",settlement="released"}
        values: 0+50x15 750x55
      - series: bq_settlements_total{instance="a",queue="events",settlement="retried"}
        values: 0+1x70
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: []
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 32m
        exp_samples:
          - labels: '{alertname="UrnHasNoHandler",queue="orders"}'
            value: 1
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples:
          - labels: '{alertname="UrnHasNoHandler",queue="orders"}'
            value: 1

  - name: one relay loses its database, one dies, and one is replaced
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x70
      - series: bq_outbox_up{job="cut",instance="b"}
        values: 1x5 0x25
      - series: bq_outbox_up{job="dead",instance="c"}
        values: 1x5 stale
      - series: bq_outbox_up{job="deployed",instance="old"}
        values: 1x5 stale
      - series: bq_outbox_up{job="deployed",instance="new"}
        values: _x8 1x22
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{alertname="OutboxRelayDown",job="cut"}'
            value: 1
          - labels: '{alertname="OutboxRelayDown",job="dead"}'
            value: 1

  - name: rows of an outbox wait, and one is parked
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x70
      - series: bq_outbox_age_seconds{table="late"}
        values: 0+60x30
      - series: bq_outbox_age_seconds{table="quick"}
        values: 2x30
      - series: bq_outbox_rows{table="quick",state="parked"}
        values: 0x10 1x20
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{alertname="OutboxFallsBehind",table="late"}'
            value: 1
          - labels: '{alertname="OutboxRowsParked",table="quick"}'
            value: 1

  - name: a process and a thread crash again and again, and another process is deployed twice
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x70
      - series: bq_start_time_seconds{instance="b"}
        values: 0 0 120 stale 240 240 stale 420 480x60
      - series: bq_thread_deaths_total{instance="c"}
        values: 0x3 1+1x6 7x60
      - series: bq_start_time_seconds{instance="a"}
        values: 0x3 240x3 480x60
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - labels: '{alertname="WorkerCrashLoop",instance="b"}'
            value: 1
          - labels: '{alertname="WorkerCrashLoop",instance="c"}'
            value: 1
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples: []

  - name: an open breaker is a stall, and its process counts as a worker until it loses the broker
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x70
      - series: bq_ok{instance="b"}
        values: 0x30
      - series: bq_connected{instance="b"}
        values: 1x15 0x15
      - series: bq_in_flight{instance="b",queue="mail"}
        values: 0x30
      - series: bq_in_flight{instance="b",queue="orders"}
        values: 0x30
      - series: bq_paused{instance="b",queue="mail",reason="circuitOpen"}
        values: 1x30
      - series: bq_stalled_seconds{instance="b",queue="mail",reason="circuitOpen"}
        values: 0+60x30
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{alertname="QueueStalled",queue="mail",reason="circuitOpen"}'
            value: 1
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - labels: '{alertname="QueueStalled",queue="mail",reason="circuitOpen"}'
            value: 1
          - labels: '{alertname="QueueHasNoWorker",queue="mail"}'
            value: 1
          - labels: '{alertname="QueueHasNoWorker",queue="orders"}'
            value: 1

  - name: problems that replace each other raise one alert, whose text names those of its own environment
    interval: 1m
    input_series:
      - series: bq_inspector_up{job="inspector"}
        values: 1x40
      - series: bq_inspector_problem{env="production",queue="orders",condition="stalled",label="workers stalled"}
        values: 1x3 stale _x3 1x3 stale
      - series: bq_inspector_problem{env="production",queue="orders",condition="failing",label="workers crashing"}
        values: _x4 1x3 stale _x3 1x10 stale
      - series: bq_inspector_problem{env="staging",queue="orders",condition="silent",label="workers silent"}
        values: _x9 1x4 stale
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - labels: '{alertname="QueueHasProblem",env="production",queue="orders"}'
            value: 1
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - labels: '{alertname="QueueHasProblem",env="production",queue="orders"}'
            value: 1
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 26m
        exp_samples: []
    alert_rule_test:
      - eval_time: 12m
        alertname: QueueHasProblem
        exp_alerts:
          - exp_labels: { env: production, queue: orders }
            exp_annotations:
              summary: "orders: workers crashing, workers stalled"
              description: The inspector and 'bq stats' give the reason and the cure.
      - eval_time: 20m
        alertname: QueueHasProblem
        exp_alerts:
          - exp_labels: { env: production, queue: orders }
            exp_annotations:
              summary: "orders: workers crashing"
              description: The inspector and 'bq stats' give the reason and the cure.

  - name: a status that the rules do not know raises the alert, also across a failed scrape
    interval: 1m
    input_series:
      - series: bq_inspector_up{job="inspector"}
        values: 1x40
      - series: bq_inspector_problem{queue="orders",condition="novel",label="novel"}
        values: 1x4 stale 1x20
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - labels: '{alertname="QueueHasProblem",queue="orders"}'
            value: 1

  - name: without an age, a queue that nobody reads fires, but not one that is drained or paused
    interval: 1m
    input_series:
      - series: bq_inspector_up{job="inspector"}
        values: 1x40
      - series: bq_inspector_problem{queue="unread",condition="noWorker",label="no worker"}
        values: 1x40
      - series: bq_inspector_depth{queue="unread",state="ready"}
        values: 1+1x40
      - series: bq_inspector_problem{queue="drained",condition="noWorker",label="no worker"}
        values: 1x40
      - series: bq_inspector_depth{queue="drained",state="ready"}
        values: 5+5x7 5+5x7 5+5x7 5+5x7 5+5x7
      - series: bq_inspector_problem{queue="young",condition="noWorker",label="no worker"}
        values: 1x40
      - series: bq_inspector_depth{queue="young",state="ready"}
        values: 1+1x40
      - series: bq_inspector_age_seconds{queue="young"}
        values: 30x40
      - series: bq_inspector_problem{queue="paused",condition="noWorker",label="no worker"}
        values: 1x40
      - series: bq_inspector_depth{queue="paused",state="ready"}
        values: 1+1x40
      - series: bq_inspector_status{queue="paused",state="paused"}
        values: 1x40
      - series: bq_inspector_problem{queue="rare",condition="noWorker",label="no worker"}
        values: _ 1x13 stale
      - series: bq_inspector_depth{queue="rare",state="ready"}
        values: 0 1x13 0x25
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{alertname="QueueHasProblem",queue="unread"}'
            value: 1
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - labels: '{alertname="QueueHasProblem",queue="unread"}'
            value: 1

  - name: without an age and a companion, a backlog that never shrinks fires, unless its worker has paused
    interval: 1m
    input_series:
      - series: bq_inspector_up{job="inspector"}
        values: 1x40
      - series: bq_inspector_status{queue="unread",state="unknown"}
        values: 1x40
      - series: bq_inspector_depth{queue="unread",state="ready"}
        values: 0 1+1x39
      - series: bq_inspector_status{queue="drained",state="unknown"}
        values: 1x40
      - series: bq_inspector_depth{queue="drained",state="ready"}
        values: 5+5x7 5+5x7 5+5x7 5+5x7 5+5x7
      - series: bq_inspector_status{queue="paused",state="unknown"}
        values: 1x40
      - series: bq_inspector_depth{queue="paused",state="ready"}
        values: 1+1x40
      - series: bq_paused{queue="paused",reason="manual"}
        values: 1x40
    alert_rule_test:
      - alertname: QueueHasProblem
        eval_time: 20m
        exp_alerts: []
      - alertname: QueueHasProblem
        eval_time: 35m
        exp_alerts:
          - exp_labels:
              queue: unread
            exp_annotations:
              summary: "unread: its backlog never shrinks"
              description: The inspector and 'bq stats' give the reason and the cure.

  - name: a dead letter before the first scrape fires for a quarter of an hour
    interval: 1m
    input_series:
      - series: bq_start_time_seconds{instance="a"}
        values: 0x20
      - series: bq_settlements_total{instance="a",queue="orders",settlement="deadLettered"}
        values: 1x20
    promql_expr_test:
      - expr: count(ALERTS{alertname="MessagesGivenUp"})
        eval_time: 2m
        exp_samples:
          - value: 1
      - expr: count(ALERTS{alertname="MessagesGivenUp"})
        eval_time: 18m
        exp_samples: []

  - name: a pause that only its worker knows excuses the backlog, and nothing else
    interval: 1m
    input_series:
      - series: bq_inspector_up{job="inspector"}
        values: 1x40
      - series: bq_inspector_problem{queue="paused",condition="fallingBehind",label="falling behind"}
        values: 1x40
      - series: bq_paused{queue="paused",reason="manual"}
        values: 1x40
      - series: bq_inspector_problem{queue="timed",condition="timersOverdue",label="timers overdue"}
        values: 1x40
      - series: bq_paused{queue="timed",reason="manual"}
        values: 1x40
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{alertname="QueueHasProblem",queue="timed"}'
            value: 1

  - name: one inspector loses its broker, one dies, and one is replaced
    interval: 1m
    input_series:
      - series: bq_inspector_up{job="cut",instance="a"}
        values: 1x5 0x25
      - series: bq_inspector_up{job="dead",instance="b"}
        values: 1x5 stale
      - series: bq_inspector_up{job="deployed",instance="old"}
        values: 1x5 stale
      - series: bq_inspector_up{job="deployed",instance="new"}
        values: _x8 1x22
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{alertname="InspectorDown",job="cut"}'
            value: 1
          - labels: '{alertname="InspectorDown",job="dead"}'
            value: 1

  - name: the companion fails for a worker, an inspector and a lone publisher, but an idle publisher's old failure is no outage
    interval: 1m
    input_series:
      - series: bq_inspector_up{job="inspector"}
        values: 1x40
      - series: bq_companion_up{env="a",job="worker",instance="cut"}
        values: 0x30
      - series: bq_in_flight{env="a",job="worker",instance="cut",queue="orders"}
        values: 0x30
      - series: bq_ok{env="a",job="worker",instance="cut"}
        values: 1x30
      - series: bq_companion_up{env="a",job="worker",instance="well"}
        values: 1x30
      - series: bq_companion_up{env="a",job="web"}
        values: 0x30
      - series: bq_inspector_companion_up{env="b",job="inspector"}
        values: 0x30
      - series: bq_companion_up{env="c",job="web"}
        values: 0x30
      - series: bq_companion_up{env="restart",job="web"}
        values: 0x2 1x27
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - labels: '{alertname="CompanionDown",env="a",job="worker"}'
            value: 1
          - labels: '{alertname="CompanionDown",env="b",job="inspector"}'
            value: 1
          - labels: '{alertname="CompanionDown",env="c",job="web"}'
            value: 1

  - name: publishes keep failing, but one failure and a short outage raise nothing
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x40
      - series: bq_publish_failures_total{queue="blocked"}
        values: 0+2x40
      - series: bq_publish_failures_total{queue="rare"}
        values: 0 1x2 2x2 3x2 4x2 5x2
      - series: bq_publish_failures_total{queue="once"}
        values: 0 1x39
      - series: bq_publish_failures_total{queue="restart"}
        values: 0 500 1000 1500x37
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{alertname="PublishesFail",queue="blocked"}'
            value: 1
          - labels: '{alertname="PublishesFail",queue="rare"}'
            value: 1

  - name: nothing is scraped at all
    interval: 1m
    input_series:
      - series: up{job="worker"}
        values: 0x30
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 7m
        exp_samples:
          - labels: '{alertname="NoWorkerWorks"}'
            value: 1

  - name: staging's workers do not stand in for production's, whichever label tells them apart
    interval: 1m
    input_series:
      - series: bq_ok{cluster="production"}
        values: 1x5 stale
      - series: bq_in_flight{cluster="production",queue="orders"}
        values: 1x5 stale
      - series: bq_ok{cluster="staging"}
        values: 1x30
      - series: bq_in_flight{cluster="staging",queue="orders"}
        values: 1x30
      - series: bq_ok{namespace="production"}
        values: 1x5 stale
      - series: bq_in_flight{namespace="production",queue="orders"}
        values: 1x5 stale
      - series: bq_ok{namespace="staging"}
        values: 1x30
      - series: bq_in_flight{namespace="staging",queue="orders"}
        values: 1x30
      - series: bq_ok{env="production"}
        values: 1x5 stale
      - series: bq_in_flight{env="production",queue="orders"}
        values: 1x5 stale
      - series: bq_ok{env="staging"}
        values: 1x30
      - series: bq_in_flight{env="staging",queue="orders"}
        values: 1x30
      - series: bq_ok{environment="production"}
        values: 1x5 stale
      - series: bq_in_flight{environment="production",queue="orders"}
        values: 1x5 stale
      - series: bq_ok{environment="staging"}
        values: 1x30
      - series: bq_in_flight{environment="staging",queue="orders"}
        values: 1x30
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{alertname="QueueHasNoWorker",cluster="production",queue="orders"}'
            value: 1
          - labels: '{alertname="NoWorkerWorks",cluster="production"}'
            value: 1
          - labels: '{alertname="QueueHasNoWorker",namespace="production",queue="orders"}'
            value: 1
          - labels: '{alertname="NoWorkerWorks",namespace="production"}'
            value: 1
          - labels: '{alertname="QueueHasNoWorker",env="production",queue="orders"}'
            value: 1
          - labels: '{alertname="NoWorkerWorks",env="production"}'
            value: 1
          - labels: '{alertname="QueueHasNoWorker",environment="production",queue="orders"}'
            value: 1
          - labels: '{alertname="NoWorkerWorks",environment="production"}'
            value: 1

  - name: staging's successes, pause, relay and inspector hide no incident of production
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x70
      - series: bq_deliveries_total{env="production",queue="mail",outcome="failed"}
        values: 0+20x70
      - series: bq_deliveries_total{env="staging",queue="mail",outcome="handled"}
        values: 0+1000x70
      - series: bq_backlog_age_seconds{env="production",queue="slow"}
        values: 0+60x70
      - series: bq_queue_depth{env="production",queue="slow",state="ready"}
        values: 100x70
      - series: bq_inspector_problem{env="production",queue="slow",condition="fallingBehind",label="falling behind"}
        values: 1x70
      - series: bq_deliveries_total{env="staging",queue="slow",outcome="handled"}
        values: 0+1000x70
      - series: bq_paused{env="staging",queue="slow",reason="manual"}
        values: 1x70
      - series: bq_outbox_up{env="production",job="relay"}
        values: 1x5 stale
      - series: bq_outbox_up{env="staging",job="relay"}
        values: 1x70
      - series: bq_inspector_up{env="production",job="inspector"}
        values: 1x5 stale
      - series: bq_inspector_up{env="staging",job="inspector"}
        values: 1x70
      - series: bq_outbox_rows{env="staging",table="outbox",state="parked"}
        values: 1x70
    promql_expr_test:
      - expr: sum without (alertstate) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - labels: '{alertname="QueueFailing",env="production",queue="mail"}'
            value: 1
          - labels: '{alertname="MessagesWaitTooLong",env="production",queue="slow"}'
            value: 1
          - labels: '{alertname="QueueHasProblem",env="production",queue="slow"}'
            value: 1
          - labels: '{alertname="OutboxRelayDown",env="production",job="relay"}'
            value: 1
          - labels: '{alertname="InspectorDown",env="production",job="inspector"}'
            value: 1
          - labels: '{alertname="OutboxRowsParked",env="staging",table="outbox"}'
            value: 1
