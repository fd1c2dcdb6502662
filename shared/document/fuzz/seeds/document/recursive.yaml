apiVersion: tidewire/v1
kind: kafka_to_kafka
name: a
source: {connection: s}
target: {connection: t}
topics: [{match: ['/(a\g<1>?\g<1>?\g<1>?\g<1>?)/']}]
