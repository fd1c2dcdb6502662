apiVersion: kafka.strimzi.io/v1beta2
kind: KafkaConnector
metadata: {name: a}
spec:
  class: io.debezium.connector.postgresql.PostgresConnector
  config:
    database.hostname: db
    database.dbname: shop
    database.user: cdc
    database.password: ${env:P}
    plugin.name: pgoutput
    topic.prefix: shop
    column.exclude.list: '(?:[\w.]+_?)*ssn(?!_hash)'
