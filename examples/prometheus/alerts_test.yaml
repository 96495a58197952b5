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

  - name: a deploy and a manual pause raise nothing
    interval: 1m
    input_series:
      - series: bq_ok{instance="a"}
        values: 1x30
      - series: bq_in_flight{instance="a",queue="orders"}
        values: 1x30
      - series: bq_stalled_seconds{instance="a",queue="orders",reason="manual"}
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
