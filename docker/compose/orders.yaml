# Replicates the table of shop.sql between the servers of compose.yaml.
apiVersion: tidewire/v2
kind: postgres_to_kafka
name: orders
source:
  hosts: [postgres:5432]
  database: shop
  user: postgres
  password: {file: /run/postgres-password/password}
target:
  brokers: [kafka:9092]
objects:
  - tables: [public.orders]
    topic: shop.orders
