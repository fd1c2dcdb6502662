apiVersion: tidewire/v1
kind: postgres_to_kafka
name: orders
source:
  hosts: [db1:5432, "[::1]"]
  database: shop
  user: tidewire
  password: {env: PGPASSWORD}
  tls: {mode: verify-full, ca: {file: ca.pem}}
  slot: {mode: existing, name: s}
  heartbeat: {mode: auto, interval: 10s}
target:
  brokers: [k1:9092]
  compression: lz4
  properties: {linger.ms: 5}
objects:
  - tables: [public.orders, 'public."Mixed Case"']
    topic: orders
    partitionBy: [customer_id]
format: {type: dts_avro, headers: identity}
partition: by_primary_key
retry: {connection: 720m, other: 10m}
limits: {recordBytes: 1MiB}
