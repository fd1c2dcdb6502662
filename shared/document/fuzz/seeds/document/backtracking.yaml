apiVersion: tidewire/v1
kind: postgres_to_kafka
name: a
source: {connection: s}
target: {connection: t}
objects: [{tables: [a.b], masks: [{matching: ['(?:[\w.]+_?)*ssn(?!_hash)|.*card_number'], replace: x}]}]
