apiVersion: tidewire/v1
kind: kafka_to_kafka
name: a
source: {connection: s}
target: {connection: t}
topics: [{match: ['/(eu|us)\.[^.]+-\d{2}/', '/(?=.*r)(?>[a-z]+)_?(.*)/'], exclude: ['/(a+)\1/'], rename: 'dr.{topic}'}]
