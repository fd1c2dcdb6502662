// Prints the values of a topic with kafkajs. Arguments: broker, topic.

import { createRequire } from "node:module";
import process from "node:process";

// Only `require` searches NODE_PATH.
const { Kafka } = createRequire(import.meta.url)("kafkajs");

/** @param {{message: {value: Buffer}}} payload */
async function eachMessage({ message }) {
  process.stdout.write(`value: ${message.value}\n`);
}

const [broker, topic] = process.argv.slice(2);
const consumer = new Kafka({ brokers: [broker] }).consumer({ groupId: "kafkajs" });
await consumer.connect();
await consumer.subscribe({ topic, fromBeginning: true });
await consumer.run({ eachMessage });
