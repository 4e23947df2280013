"""librdkafka: a producer or a group member that is driven through pipes. Piped.java describes the arguments and lines."""

import sys
import threading

from confluent_kafka import Consumer, KafkaException, Producer


def say(*fields):
    print(*fields, flush=True)


def on_error(error):
    if error.fatal():  # the library recovers from the others
        say("error", error)


def produce(bootstrap, topic):
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "error_cb": on_error})

    def report(number):
        return lambda error, m: say("error", error) if error else say("ack", number, m.partition(), m.offset())

    def send():
        for line in sys.stdin:
            number, partition, value = line.rstrip("\n").split(" ", 2)
            producer.produce(topic, value, partition=int(partition), on_delivery=report(number))

    sender = threading.Thread(target=send, daemon=True)
    sender.start()
    while sender.is_alive():
        producer.poll(0.1)
    producer.flush(50)


def consume(bootstrap, topic, group, protocol):
    reader = threading.Thread(target=sys.stdin.read, daemon=True)
    reader.start()
    consumer = Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": group,
            "group.protocol": protocol,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "error_cb": on_error,
        }
    )

    def commit(*_):
        try:
            consumer.commit(asynchronous=False)
        except KafkaException as e:
            print(e, file=sys.stderr)  # the failed commit shows as repeated records

    consumer.subscribe([topic], on_revoke=commit)
    while reader.is_alive():
        received = 0
        while received < 100 and (m := consumer.poll(0 if received else 0.1)) is not None:
            if m.error():
                say("error", m.error())
            else:
                say("record", m.partition(), m.offset())
            received += 1
        if received:
            commit()
    consumer.close()


{"produce": produce, "consume": consume}[sys.argv[1]](*sys.argv[2:])
