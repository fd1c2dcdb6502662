# Servers that tasks refer to by name. Nodes read the passwords and certificates.
apiVersion: tidewire/v2
kind: postgres_connection
name: shop-db
hosts: [db1.example.com:5432, db2.example.com:5432]
database: shop
user: tidewire
password: {file: /run/secrets/shop-db}
tls:
  mode: verify-full
  ca: {file: /etc/ssl/shop.pem}
---
apiVersion: tidewire/v2
kind: kafka_connection
name: events
brokers: [kafka1.example.com:9093, kafka2.example.com:9093]
security:
  protocol: sasl_ssl
  mechanism: SCRAM-SHA-512
  user: tidewire
  password: {env: KAFKA_PASSWORD}
