apiVersion: tidewire/v1
kind: postgres_to_kafka
name: a
source: {connection: s}
target: {connection: t}
objects:
  - tables: [public.orders, '/(?i)public\.(?!tmp).*/']
    exclude: ['/.*_(\d{2})\1/']
    topicRewrites: [{from: '(.*)', to: '{1}{1}'}, {from: '(?<n>[^.]+)\..*', to: '{n}'}]
    columns: {excludeMatching: ['.*(?<!_id)\.[a-z]{1,9}']}
    masks: [{matching: ['[\w.]+ssn(?!_hash)|.*card_number'], replace: x}]
format: {type: debezium_json, messages: {topic: m, include: ['(a|b)+']}}
