# One topic per table in Debezium's format, with a column filter and alerts.
# It uses the other files of this directory: tidewire apply -f examples/shop
apiVersion: tidewire/v2
kind: postgres_to_kafka
name: shop
source:
  connection: shop-db
  database: shop
  walBudget: {warn: 5GiB, limit: 20GiB}
target:
  connection: events
  createTopics: {partitions: 6, replicationFactor: 3}
objects:
  - tables: [public.orders, "public.order_*"]
    topic: "shop.{schema}.{table}"
  - tables: [public.customers]
    columns: {include: [id, country, created_at]}
    topic: shop.public.customers
snapshot: {rowsPerSecond: 50000}
alerts:
  - name: lagging
    when: {delayAbove: 30s, for: 2m}
    to: [ops]
  - name: failed
    when: {phase: [Failed]}
    to: [ops]
