# The rows and changes of each table, as JSON, in topics such as shop.public.orders.
# The node that runs the task reads PGPASSWORD.
apiVersion: tidewire/v2
kind: postgres_to_kafka
name: orders
source: {url: postgres://tidewire@db1.example.com/shop, password: {env: PGPASSWORD}}
target: {brokers: [kafka1.example.com:9092]}
objects:
  - tables: [public.*]
