"""Prints the values of a topic with kafka-python. Arguments: broker, topic."""

import sys

from kafka import KafkaConsumer


def main(broker: str, topic: str) -> None:
    consumer = KafkaConsumer(
        topic,
        bootstrap_servers=broker,
        auto_offset_reset="earliest",
        isolation_level="read_committed",
    )
    for record in consumer:
        print("value:", record.value.decode(), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
