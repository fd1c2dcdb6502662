apiVersion: v2
name: tidewire
description: Exactly-once replication from PostgreSQL and Kafka into Kafka
type: application
version: 0.8.0
appVersion: "0.8.0"
