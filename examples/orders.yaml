# A small task: the rows and changes of one table, as JSON.
apiVersion: tidewire/v1
kind: postgres_to_kafka
name: orders
source:
  hosts: [db1.example.com:5432]
  database: shop
  user: tidewire
  password: {env: PGPASSWORD} # read by the node that runs the task
target:
  brokers: [kafka1.example.com:9092]
  createTopics: true
objects:
  - tables: [public.orders]
    topic: orders
format: {type: debezium_json}
snapshot: {mode: initial}
