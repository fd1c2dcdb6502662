# Copies topics and consumer group offsets to a standby Kafka cluster.
apiVersion: tidewire/v2
kind: kafka_to_kafka
name: mirror
source:
  brokers: [kafka1.example.com:9092, kafka2.example.com:9092]
target:
  brokers: [standby1.example.com:9092, standby2.example.com:9092]
topics:
  - match: [orders, "clicks_*"]
    exclude: [clicks_tmp]
syncGroups:
  match: ["billing-*"]
limits:
  bytesPerSecond: 50MiB
